use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::config::KeyRegex;
use MessagePart::*;

/// Returns `bytes` with a big-endian length prefix of `width` bytes.
fn sized(width: usize, bytes: &[u8]) -> Vec<u8> {
    [
        &bytes.len().to_be_bytes()[size_of::<usize>() - width..],
        bytes,
    ]
    .concat()
}

/// Builds a TLS ClientHello with a key share of `share` bytes before the server name. It is split
/// into records of at most `record` bytes.
fn tls(name: Option<&str>, share: usize, record: usize) -> Vec<u8> {
    let mut extensions = [&[0, 51][..], &sized(2, &vec![7; share])].concat();
    if let Some(name) = name {
        let entry = [&[0][..], &sized(2, name.as_bytes())].concat();
        extensions.extend([&[0, 0][..], &sized(2, &sized(2, &entry))].concat());
    }
    let lists = [sized(1, &[9; 32]), sized(2, &[0x13, 1]), sized(1, &[0])].concat();
    let hello = [&[3; 34][..], &lists, &sized(2, &extensions)].concat();
    let hello = [&[1][..], &sized(3, &hello)].concat();
    let records = hello
        .chunks(record)
        .map(|part| [&[22, 3, 1][..], &sized(2, part)].concat());
    records.flatten().collect()
}

fn mqtt(name: &str, level: u8, properties: &[u8], id: &str, password: usize) -> Vec<u8> {
    let header = [
        &sized(2, name.as_bytes())[..],
        &[level, 2, 0, 60],
        properties,
    ]
    .concat();
    let body = [header, sized(2, id.as_bytes()), vec![b'x'; password]].concat();
    let length = [body.len() as u8 | 0x80, (body.len() >> 7) as u8];
    [&[0x10][..], &length, &body].concat()
}

fn rdp(cookie: &str) -> Vec<u8> {
    let request = [
        &[0xe0, 0, 0, 0, 0, 0][..],
        cookie.as_bytes(),
        &[1, 0, 8, 0, 3, 0, 0, 0],
    ]
    .concat();
    [&[3, 0, 0, request.len() as u8 + 5][..], &sized(1, &request)].concat()
}

fn radius(attributes: &[(u8, &str)]) -> Vec<u8> {
    let attribute = |&(kind, value): &(u8, &str)| {
        [&[kind, value.len() as u8 + 2][..], value.as_bytes()].concat()
    };
    let attributes: Vec<u8> = attributes.iter().flat_map(attribute).collect();
    [
        &[4, 9, 0, attributes.len() as u8 + 20][..],
        &[0; 16],
        &attributes,
    ]
    .concat()
}

fn sip(headers: &str) -> Vec<u8> {
    format!("\r\nINVITE sip:b@example.net SIP/2.0\r\nVia: x\r\n{headers}\r\ni: body\r\n").into()
}

fn regex(text: &str) -> MessagePart {
    Regex(Arc::new(KeyRegex::new(text).unwrap()))
}

/// Returns test cases. Each has the kind of key, a message, the expected key, and the number of
/// trailing bytes that the parser does not need.
fn samples() -> Vec<(MessagePart, Vec<u8>, Option<&'static str>, usize)> {
    let device = radius(&[(1, "Alice"), (31, "02-00-2A"), (44, "s")]);
    vec![
        (
            TlsServerName,
            tls(Some("App.Example.net."), 1_400, 16_384),
            Some("app.example.net"),
            0,
        ),
        (
            TlsServerName,
            tls(Some("a.test"), 100, 3),
            Some("a.test"),
            0,
        ),
        (TlsServerName, tls(None, 100, 16_384), None, 100),
        (TlsServerName, b"GET /".into(), None, 4),
        (
            MqttClientId,
            mqtt("MQIsdp", 3, &[], "Meter", 0),
            Some("Meter"),
            0,
        ),
        (
            MqttClientId,
            mqtt("MQTT", 0x84, &[], "m", 300),
            Some("m"),
            300,
        ),
        (
            MqttClientId,
            mqtt("MQTT", 5, &[3, 0x21, 0, 20], "m5", 0),
            Some("m5"),
            0,
        ),
        (MqttClientId, mqtt("MQTT", 4, &[], "", 9), None, 9),
        (
            RdpUser,
            rdp("Cookie: mstshash=CORP\\Åsa\r\n"),
            Some("corp\\åsa"),
            8,
        ),
        (RdpUser, rdp(""), None, 13),
        (RadiusUserName, device.clone(), Some("Alice"), 13),
        (RadiusCallingStationId, device, Some("02-00-2A"), 3),
        (RadiusCallingStationId, radius(&[(1, "bob")]), None, 3),
        (
            SipCallId,
            sip("call-id : aB@host \r\n"),
            Some("aB@host"),
            11,
        ),
        (SipCallId, sip("I:\r\n\tfolded\n"), Some("folded"), 11),
        (SipCallId, sip("Subject: a\r\n i: b\r\n"), None, 9),
        (SipCallId, b"SIP/2.0 200 OK\ni:7\n".into(), Some("7"), 0),
        (
            regex(r"user=(\w+)"),
            b"x user=alice\nrest".into(),
            Some("alice"),
            4,
        ),
        (
            regex(r"(?s)^.{4}"),
            b"\xffabcd".into(),
            Some("\u{fffd}abc"),
            1,
        ),
        (regex(r"^A(\d)|^B(\d)"), b"B7".into(), Some("7"), 0),
        (regex(r"^USER (\w+)"), b"QUIT".into(), None, 3),
    ]
}

#[test]
fn each_reader_decides_with_the_last_byte_that_it_needs() {
    for (part, message, key, spare) in samples() {
        let read = |length| read(&part, &message[..length], false);
        let needed = (0..=message.len()).find(|&length| read(length) != Err(Missing::NeedMore));
        let shown = message.escape_ascii();
        assert_eq!(needed, Some(message.len() - spare), "{shown}");
        let found = match read(message.len()) {
            Ok(Found::Key(key)) => Some(String::from_utf8_lossy(&key).into_owned()),
            _ => None,
        };
        assert_eq!(found.as_deref(), key, "{shown}");
        exercise::message(&message);
    }
}

#[test]
fn a_routing_token_names_a_server() {
    let message = rdp("Cookie: msts=201326602.15629.0000\r\n");
    let server = "10.0.0.12:3389".parse().unwrap();
    assert_eq!(read(&RdpUser, &message, false), Ok(Found::Server(server)));
}

#[test]
fn a_key_beyond_the_limit_is_not_waited_for_and_a_long_one_is_cut() {
    let hello = tls(Some("a.test"), 20_000, 16_384);
    let start = &hello[..MAX_MESSAGE_BYTES];
    assert_eq!(read(&TlsServerName, start, false), Err(Missing::None));
    let connect = mqtt("MQTT", 4, &[], &"m".repeat(5_000), 0);
    let cut = Found::Key(vec![b'm'; MAX_KEY_BYTES].into());
    assert_eq!(read(&MqttClientId, &connect, false), Ok(cut));
}

proptest! {
    #[test]
    fn damaged_messages_give_the_same_however_they_are_split(
        message in prop::sample::select(Vec::from_iter(samples().into_iter().map(|it| it.1))),
        changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 0..4),
    ) {
        let mut message = message;
        message.truncate(300);
        for (at, byte) in changes {
            *at.get_mut(&mut message) = byte;
        }
        exercise::message(&message);
    }

    #[test]
    fn texts_give_the_same_however_they_are_split(text in "(user=|[abc1 \n]){0,12}") {
        exercise::message(text.as_bytes());
    }
}
