//! What `check` and `reload` report about `/etc/default/tcpffee`, compared with a real systemd.

use crate::package::machine::Machine;

const FILE: &str = "/etc/default/tcpffee";

#[test]
#[ignore = "needs the package and a bare Debian"]
fn check_warns_exactly_if_systemd_reads_another_value() {
    let machine = Machine::installed();
    let print = format!(
        "systemd-run --quiet --service-type oneshot --property EnvironmentFile={FILE} \
         sh -c 'printenv TCPFFEE_KEY_TYPE >/tmp/value; true'; cat /tmp/value"
    );
    for text in [
        "NAME=IP",
        " NAME = IP \r",
        "; why\nNAME='IP'",
        "NAME=\"I\"P",
        "NAME=I\\\nP",
        "A=b\rNAME=\\IP",
        "NAME=IP # by address",
        "NAME=IP ; by address",
        "NAME=\"IP\" # by address",
        "export NAME=IP",
        "NAME=I'P'",
        "NAME=IP\\\nA=b",
        "A=b\\\nNAME=IP",
        "A='b\nNAME=IP",
        "NAME=\"IP",
        "NAME: IP",
        "\u{a0}NAME=IP",
        "\u{feff}NAME=IP",
    ] {
        machine.write(FILE, &(text.replace("NAME", "TCPFFEE_KEY_TYPE") + "\n"));
        let (value, checked) = (machine.ok(&print), machine.ok("tcpffee check"));
        assert_eq!(
            checked.contains("no warnings"),
            value == "IP\n",
            "{text:?} gives {value:?}: {checked}"
        );
    }
    machine.write(FILE, "export TCPFFEE_PID_PATH=/run/tcpffee/ignored.pid\n");
    machine.ok("systemctl restart tcpffee && tcpffee reload");
}

#[test]
#[ignore = "needs the package and a bare Debian"]
fn a_reload_names_edited_variables_until_the_restart() {
    let machine = Machine::installed();
    let reload = |part| machine.run("tcpffee reload").expect(0, &[part]);
    let (unchanged, changed) = (
        "nothing has changed",
        "(RUST_LOG); variables need a restart",
    );
    machine.write(
        "/etc/systemd/system/tcpffee.service.d/own.conf",
        "[Service]\nEnvironment=TCPFFEE_KEY_TYPE=IP\n",
    );
    machine.write(FILE, "RUST_LOG=info\n");
    reload(changed);
    machine
        .run("tcpffee reload --dry-run")
        .expect(0, &[changed]);
    assert!(machine.journal().contains(changed));
    machine.ok("tcpffee upgrade");
    reload(changed);
    machine.ok("systemctl daemon-reload && systemctl restart tcpffee && tcpffee upgrade");
    machine.write(FILE, "# a new comment\nRUST_LOG='info'\n");
    reload(unchanged);
    machine.write(FILE, "#RUST_LOG=info\n");
    reload(changed);

    machine.ok(&format!("chmod 600 {FILE} && systemctl restart tcpffee"));
    reload(unchanged);
    machine.write(FILE, "RUST_LOG=info\n");
    reload("variables need a restart");
}
