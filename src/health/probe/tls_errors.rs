//! Explains TLS errors and their remedies in plain words. rustls itself displays many errors only
//! as Rust debug text.

use rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};

/// The maximum length of an error explanation in characters. The limit is needed because an
/// explanation may list all names in the server's certificate.
const MAX_CHARS: usize = 300;

/// Returns a sentence that explains a TLS error to an operator. `prefix` is put before the names of
/// configuration keys in the sentence. `certificate_hint` is given if the server has requested a
/// client certificate.
pub(super) fn explain(error: &Error, prefix: &str, certificate_hint: Option<&str>) -> String {
    use AlertDescription::{HandshakeFailure, InsufficientSecurity, ProtocolVersion};
    let sentence = match (error, certificate_hint) {
        (Error::InvalidCertificate(problem), _) => bad_certificate(problem, prefix),
        (Error::InvalidMessage(_), _) => "the answer is not TLS".to_owned(),
        (Error::AlertReceived(alert), Some(hint)) => format!("refused ({}): {hint}", words(alert)),
        (Error::AlertReceived(HandshakeFailure | InsufficientSecurity), None) => {
            "no cipher or key type in common: checks cannot use CBC ciphers, key exchange by RSA or \
             DHE, or P-521 keys; give the server ECDHE with AES-GCM, and an RSA, P-256 or P-384 key, \
             or check with a command"
                .to_owned()
        }
        (
            Error::AlertReceived(ProtocolVersion)
            | Error::PeerIncompatible(PeerIncompatible::ServerDoesNotSupportTls12Or13),
            _,
        ) => "the server has neither TLS 1.2 nor 1.3; enable one, or check with a command".to_owned(),
        (Error::AlertReceived(AlertDescription::UnrecognisedName), None) => {
            format!("the server does not know the name; see {prefix}tls_name")
        }
        (Error::AlertReceived(alert), None) => format!("refused ({})", words(alert)),
        (Error::PeerIncompatible(why), _) => format!("the server does not fit: {}", words(why)),
        (Error::PeerMisbehaved(why), _) => format!("the server breaks the protocol: {}", words(why)),
        (Error::General(sentence), _) => sentence.clone(),
        (other, _) => words(other),
    };
    let printable = |c: char| if c.is_ascii_graphic() { c } else { ' ' };
    sentence.chars().map(printable).take(MAX_CHARS).collect()
}

fn bad_certificate(problem: &CertificateError, prefix: &str) -> String {
    use CertificateError as Problem;
    let (what, way_out) = match problem {
        Problem::UnknownIssuer => {
            return format!(
                "the certificate is not signed by a trusted authority; see {prefix}tls_ca_file"
            );
        }
        Problem::NotValidForNameContext {
            expected,
            presented,
        } if !presented.is_empty() => {
            // Extract the bare names, which rustls formats as `DnsName("a.example")` or
            // `IpAddress(192.0.2.1)`.
            let names = presented.iter().map(|name| {
                let inner = name.split_once('(').map_or(&**name, |(_, inner)| inner);
                inner.trim_matches(['"', ')'])
            });
            return format!(
                "bad certificate: not valid for name {:?} (see {prefix}tls_name), only for {}",
                expected.to_str(),
                Vec::from_iter(names).join(", ")
            );
        }
        Problem::NotValidForNameContext { .. } => (
            "has no subject alternative name, and a name in the CN does not count",
            "issue it with one",
        ),
        Problem::UnsupportedSignatureAlgorithmContext { .. }
        | Problem::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => (
            "has a signature that checks cannot verify, such as SHA-1, P-521, or ECDSA with SHA-512",
            "sign it with SHA-256",
        ),
        Problem::InvalidPurpose | Problem::InvalidPurposeContext { .. } => {
            ("is not for servers", "issue it for server authentication")
        }
        Problem::ExpiredContext { .. } | Problem::NotValidYetContext { .. } => {
            return format!("bad certificate: {problem}");
        }
        Problem::Other(other) => match other.0.downcast_ref() {
            Some(webpki::Error::UnsupportedCertVersion) => (
                "has version 1, without extensions",
                "issue it with a subject alternative name",
            ),
            Some(webpki::Error::CaUsedAsEndEntity) => {
                return format!(
                    "the server's certificate is marked as an authority (CA:TRUE); issue it with \
                     CA:FALSE, or add this very certificate to {prefix}tls_ca_file"
                );
            }
            _ => return format!("bad certificate: {}", words(&other.0)),
        },
        _ => return format!("bad certificate: {}", words(problem)),
    };
    format!("the certificate {what}; {way_out}, or set {prefix}tls_verify = false")
}

/// Converts the name of an enum variant to lowercase words: `BadSignature` becomes `bad signature`.
fn words(variant: &dyn std::fmt::Debug) -> String {
    let (mut words, mut is_in_word) = (String::new(), false);
    for c in format!("{variant:?}")
        .chars()
        .take_while(char::is_ascii_alphanumeric)
    {
        if c.is_ascii_uppercase() && is_in_word {
            words.push(' ');
        }
        is_in_word = !c.is_ascii_uppercase();
        words.push(c.to_ascii_lowercase());
    }
    words
}

#[test]
fn errors_without_a_sentence_of_their_own_become_words() {
    let error = Error::InvalidCertificate(CertificateError::BadSignature);
    assert_eq!(explain(&error, "", None), "bad certificate: bad signature");
    let error = Error::AlertReceived(AlertDescription::UnknownCA);
    assert_eq!(
        explain(&error, "", Some("why")),
        "refused (unknown ca): why"
    );
}
