//! Usual slips get a message that says what to write.

use super::fixtures::problems;

fn with(lines: &str) -> String {
    let servers = if lines.contains("servers") {
        ""
    } else {
        "servers = '10.0.0.11'\n"
    };
    problems(&format!("ports = 5280\nexpiration = 300\n{servers}{lines}")).join("\n")
}

#[test]
fn a_slip_is_told_what_to_write() {
    for (lines, part) in [
        ("bind_addr = 10.0.0.1", r#"write "10.0.0.1""#),
        ("bind_addr = ::", r#"write "::""#),
        (
            "servers = [\n  10.0.0.11:5280,\n]",
            r#"write "10.0.0.11:5280""#,
        ),
        ("servers = [app.example.net]", r#"write "app.example.net""#),
        ("udp_ports = [53, 6000-6099]", r#"write "6000-6099""#),
        ("udp_ports = 30000-30099", r#"write "30000-30099""#),
        ("deny = [2001:db8::/32]", r#"write "2001:db8::/32""#),
        ("servers = [node1]", r#"write "node1""#),
        ("sticky = no", "write false"),
        ("udp_ports = 80,443", "write [80,443]"),
        ("idle_timeout = 5m", r#"write "5m""#),
        ("[groups.0.portmap]\nudp/53 = 'a:53'", r#"write "udp/53""#),
        (
            "[groups.10.0.0.11]\nweight = 3",
            r#"write [groups."10.0.0.11"]"#,
        ),
        (
            "[groups.'10.0.0.12']\nweight = 3",
            "the table's name in servers",
        ),
        (
            "peers = [{ host = '10.0.0.1' }, { host = '10.0.0.2' }]",
            "raft_bind_addr = ",
        ),
        (
            "healthchecks = [{ interval = 2000 }]",
            r#"33 minutes: a number is in seconds; for milliseconds write "2000ms""#,
        ),
        ("connect_timeout = 5000", r#"write "5000ms""#),
        ("idle_timeout = 50000", r#"write "50000ms""#),
        (
            "servers = ['10.0.0.11', '10.0.0.11:5280']",
            "twice its share",
        ),
        (
            "servers = ['app.example.net', 'APP.example.net.']",
            "twice its share",
        ),
        (
            "groups.old = { portmap = '10.0.0.11:5280', drain = true }",
            "still gets new clients",
        ),
    ] {
        let said = with(lines);
        assert!(said.contains(part), "{lines}: {said}");
    }
}

#[test]
fn what_is_meant_gets_no_warning() {
    for lines in [
        "[groups.'10.0.0.11']\nweight = 3",
        "healthchecks = [{ interval = '2000s' }, { interval = 3600 }]\nidle_timeout = 86400",
        "servers = ['10.0.0.11:1', '10.0.0.11:2']",
        "groups.lab = { portmap = '10.0.0.11', clients = '10.9.0.0/16' }",
    ] {
        assert_eq!(with(lines), "");
    }
}
