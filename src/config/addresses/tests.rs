//! Tests which texts are accepted as a port, a host, a target, a network or a MAC address.

use super::*;
use crate::config::MacAddress;

#[test]
fn ports_and_ranges_are_read_strictly() {
    assert_eq!(port("5280"), Some(5280));
    for bad in ["0", "65536", "+1", "-1", "", "080", "1.0", " 1"] {
        assert_eq!(port(bad), None, "{bad:?}");
    }
    assert_eq!(port_range("6000-6099"), Some((6000, 6099)));
    assert_eq!(port_range("6000 - 6000"), Some((6000, 6000)));
    for bad in [
        "6001-6000",
        "6000",
        "6000-",
        "-6000",
        "0-5",
        "1-65536",
        "1-2-3",
    ] {
        assert_eq!(port_range(bad), None, "{bad:?}");
    }
}

#[test]
fn ports_are_shown_as_ranges() {
    assert_eq!(
        show_ports([1, 2, 3, 7, 65534, 65535]),
        "1-3, 7, 65534-65535"
    );
    assert_eq!(show_ports([]), "");
}

#[test]
fn hosts_are_addresses_or_names() {
    std::assert_matches!(Host::parse("::1"), Some(Host::Ip(_)));
    std::assert_matches!(Host::parse("db-1.example_net."), Some(Host::Name(_)));
    for bad in [
        "",
        ".",
        "300.1.1.1",
        "1.2.3",
        "a b",
        "-a",
        "a..b",
        "[::1]",
        "a:1",
        "0.0.0.0",
        "::",
        "224.0.0.1",
        "255.255.255.255",
    ] {
        assert_eq!(Host::parse(bad), None, "{bad:?}");
    }
}

#[test]
fn targets_name_a_host_and_a_port() {
    assert_eq!(
        TargetAddr::parse("[::1]:80")
            .map(|t| t.to_string())
            .as_deref(),
        Some("[::1]:80")
    );
    assert_eq!(
        TargetAddr::parse("db:80").map(|t| t.to_string()).as_deref(),
        Some("db:80")
    );
    for bad in [
        "127.0.0.1",
        "127.0.0.1:0",
        "::1:80:",
        "db:",
        ":80",
        "db:99999",
        "1.2.3:80",
    ] {
        assert_eq!(TargetAddr::parse(bad), None, "{bad:?}");
    }
}

#[test]
fn networks_have_no_host_bits() {
    assert_eq!(network("10.0.0.0/8").unwrap().to_string(), "10.0.0.0/8");
    assert_eq!(network("0.0.0.0/0").unwrap().to_string(), "0.0.0.0/0");
    assert_eq!(network("::1").unwrap().to_string(), "::1/128");
    assert!(
        network("10.1.0.0/8")
            .unwrap_err()
            .contains("\"10.0.0.0/8\"")
    );
    assert!(network("10.0.0.0/33").unwrap_err().contains("0 to 32"));
    assert!(network("ten").is_err());
}

#[test]
fn ipv4_addresses_written_as_ipv6_are_read_as_ipv4() {
    for (text, shown) in [
        ("::ffff:10.0.0.0/104", "10.0.0.0/8"),
        ("::ffff:192.0.2.7", "192.0.2.7/32"),
        ("::ffff:0:0/96", "0.0.0.0/0"),
        // A prefix shorter than /96 covers more than the IPv4-mapped addresses, so the network
        // stays IPv6.
        ("::fffe:0:0/95", "::fffe:0:0/95"),
        ("::/0", "::/0"),
    ] {
        assert_eq!(network(text).unwrap().to_string(), shown, "{text}");
    }
    let error = network("::ffff:10.1.0.0/104").unwrap_err();
    assert!(error.contains("\"10.0.0.0/8\""), "{error}");
    let error = network("::ffff:10.0.0.0/129").unwrap_err();
    assert!(error.contains("0 to 128"), "{error}");

    let range = IpRange::parse("::ffff:10.0.0.2-::ffff:10.0.0.9").unwrap();
    assert_eq!(
        (range.to_string(), range.count()),
        ("10.0.0.2-10.0.0.9".to_owned(), 8)
    );
    let of_two = IpRange::parse("::fffe:ffff:ffff-::ffff:0:1").unwrap_err();
    assert!(of_two.unwrap().contains("have the same IP family"));
    for (text, shown) in [
        ("[::ffff:192.0.2.1]:80", Some("192.0.2.1:80")),
        ("[fe80::1%2]:80", Some("[fe80::1%2]:80")),
        ("[::ffff:0.0.0.0]:80", None),
        ("[::ffff:224.0.0.1]:80", None),
    ] {
        let read = TargetAddr::parse(text).map(|target| target.to_string());
        assert_eq!(read.as_deref(), shown, "{text}");
    }
}

#[test]
fn sources_are_addresses_or_ranges_of_one_family() {
    for (text, shown, count) in [
        ("10.0.0.2", "10.0.0.2", 1),
        ("10.0.0.254 - 10.0.1.1", "10.0.0.254-10.0.1.1", 4),
        ("2001:db8::1-2001:db8::8", "2001:db8::1-2001:db8::8", 8),
    ] {
        let range = IpRange::parse(text).unwrap();
        assert_eq!((range.to_string().as_str(), range.count()), (shown, count));
        let listed: Vec<IpAddr> = range.addresses().collect();
        assert_eq!(listed.len() as u128, count, "{text}");
        assert_eq!(
            (listed[0], *listed.last().unwrap()),
            (range.first, range.last)
        );
    }
    for bad in [
        "",
        "10.0.0.2-",
        "a",
        "10.0.0.2%1",
        "a/8",
        "10.0.0.0/33",
        "10.0.0.0/",
    ] {
        assert_eq!(IpRange::parse(bad), Err(None), "{bad:?}");
    }
}

#[test]
fn a_bad_source_is_refused_with_the_reason() {
    for (text, expected) in [
        (
            "10.0.0.3-10.0.0.2",
            "lowest address to its highest, such as \"10.0.0.2-10.0.0.3\"",
        ),
        ("10.0.0.1-::2", "have the same IP family"),
        ("0.0.0.0", "0.0.0.0 means any address"),
        ("::", ":: means any address"),
        ("::ffff:0.0.0.0", "0.0.0.0 means any address"),
        ("255.255.255.255", "255.255.255.255 is the broadcast"),
        ("224.0.0.1", "224.0.0.1 is a multicast address"),
        ("223.255.255.254 - 224.0.0.1", "is a multicast address"),
        ("ff02::1", "ff02::1 is a multicast address"),
        ("fe80::1", "fe80::1 is link-local"),
        ("fe80::1%eth0", "fe80::1 is link-local"),
        ("10.0.0.8/29", "such as \"10.0.0.9-10.0.0.14\""),
        ("10.0.0.10/29", "such as \"10.0.0.9-10.0.0.14\""),
        ("10.0.0.8/31", "such as \"10.0.0.8-10.0.0.9\""),
        ("10.0.0.8/30", "such as \"10.0.0.9-10.0.0.10\""),
        ("10.0.0.8/32", "without a prefix, \"10.0.0.8\""),
        ("10.0.0.0/26", "such as \"10.0.0.1-10.0.0.62\""),
        ("10.0.0.0/8", "such as \"10.0.0.1-10.0.0.64\""),
        ("2001:db8::/64", "such as \"2001:db8::1-2001:db8::40\""),
    ] {
        let expectation = IpRange::parse(text).unwrap_err().unwrap();
        assert!(expectation.contains(expected), "{text}: {expectation}");
    }
}

#[test]
fn mac_addresses_may_have_an_empty_part() {
    let one = MacAddress([0, 0, 0, 0, 0, 1]);
    assert_eq!(MacAddress::parse("00:00:00:00:00:01"), Some((one, false)));
    assert_eq!(MacAddress::parse("00-00-00-00-00-01"), Some((one, false)));
    assert_eq!(MacAddress::parse("00:00:00:00:00::01"), Some((one, true)));
    for bad in [
        "",
        "00:00:00:00:01",
        "00:00:00:00:00:0g",
        "00:00:00:00:00:001",
        "1:2:3:4:5:6:7",
    ] {
        assert_eq!(MacAddress::parse(bad), None, "{bad:?}");
    }
}

#[test]
fn a_host_pattern_is_a_name_or_all_names_below_a_domain() {
    for (pattern, name, expected) in [
        ("lb1.example.net", "lb1.example.net", true),
        ("LB1.Example.Net.", "lb1.example.NET", true),
        ("lb1.example.net", "lb2.example.net", false),
        ("lb1.example.net", "x.lb1.example.net", false),
        (
            "*.svc.cluster.local",
            "tcpffee.monitoring.svc.cluster.local",
            true,
        ),
        ("*.example.net", "a.EXAMPLE.net", true),
        ("*.example.net", "example.net", false),
        ("*.example.net", ".example.net", false),
        ("*.example.net", "badexample.net", false),
        ("*.example.net", "a.example.net.evil.example", false),
        ("*", "anything.example", true),
    ] {
        let parsed = HostPattern::parse(pattern).unwrap();
        assert_eq!(parsed.matches(name), expected, "{pattern} {name}");
    }
    for bad in [
        "",
        ".",
        "*.",
        "**",
        "a.*",
        "*a.example",
        "a b",
        "a:80",
        "192.0.2.1",
    ] {
        assert_eq!(HostPattern::parse(bad), None, "{bad:?}");
    }
}

#[test]
fn mapped_addresses_become_ipv4_and_all_others_stay_as_they_are() {
    for (address, expected) in [
        ("[::ffff:192.0.2.1]:80", "192.0.2.1:80"),
        ("192.0.2.1:80", "192.0.2.1:80"),
        ("[::192.0.2.1]:80", "[::192.0.2.1]:80"),
        ("[2001:db8::1]:80", "[2001:db8::1]:80"),
        ("[fe80::1%7]:80", "[fe80::1%7]:80"),
    ] {
        let [address, expected] = [address, expected].map(|text| text.parse().unwrap());
        assert_eq!(canonical(address), expected);
    }
}
