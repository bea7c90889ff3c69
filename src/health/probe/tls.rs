//! TLS for health checks, using the rustls library.

use std::io::{self, ErrorKind, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{
    ResolvesClientCert, Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name,
};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme,
};

use crate::config::{Authorities, TlsCheck, tls_algorithms};

use super::connection::Connection;
use super::{Deadline, Failure, MAX_ANSWER_BYTES, NotRun, tls_errors};

/// The maximum number of bytes that one run of a TLS check reads, including certificates, HTTP
/// headers, body and TLS framing.
const MAX_RECEIVED_BYTES: usize = 512 * 1024;
/// The TLS client settings of a health check for one target.
#[derive(Debug)]
pub(super) struct TlsClient {
    config: ClientConfig,
    name: String,
    certificate: Option<Arc<CertifiedKey>>,
    key_prefix: &'static str,
}

impl TlsClient {
    /// Builds the TLS settings for a check. The server name is the check's `tls_name`, or else
    /// `host` (the `Host` header) without its port.
    pub fn new(check: &TlsCheck, host: &str) -> TlsClient {
        let provider = tls_algorithms();
        let authorities = || {
            check
                .authorities
                .clone()
                .expect("they are read with the configuration")
        };
        let verifier = Verifier {
            authorities: check.verify.then(authorities),
            algorithms: provider.signature_verification_algorithms,
        };
        let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .expect("ring supports TLS 1.2 and 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        // Disable session resumption, because a resumed session would not reveal that the
        // certificate has expired or been replaced.
        config.resumption = Resumption::disabled();
        TlsClient {
            config,
            name: check
                .name
                .as_deref()
                .unwrap_or(without_port(host))
                .to_owned(),
            certificate: check.certificate.as_ref().map(|it| Arc::clone(&it.0)),
            key_prefix: check.key_prefix,
        }
    }

    /// Creates the TLS state for one connection. The handshake takes place at the first `send`.
    pub fn session(&self) -> Result<TlsSession, NotRun> {
        let name = ServerName::try_from(self.name.clone()).map_err(|_| {
            NotRun::Request(format!(
                "{:?} is not a host name; set {}tls_name",
                self.name, self.key_prefix
            ))
        })?;
        let offer = Arc::new(CertificateOffer {
            certificate: self.certificate.clone(),
            was_asked_for: AtomicBool::new(false),
        });
        let mut config = self.config.clone();
        config.client_auth_cert_resolver = Arc::clone(&offer) as _;
        let client = ClientConnection::new(Arc::new(config), name);
        let client = client.map_err(|error| NotRun::Request(error.to_string()))?;
        Ok(TlsSession {
            client,
            received_bytes: 0,
            trouble: TlsErrorExplainer {
                offer,
                key_prefix: self.key_prefix,
            },
        })
    }
}

/// Returns the name or address part of a `Host` header such as `name:443` or `[::1]:443`.
fn without_port(host: &str) -> &str {
    let (rest, end) = host
        .strip_prefix('[')
        .map_or((host, ':'), |rest| (rest, ']'));
    rest.split_once(end).map_or(rest, |(name, _)| name)
}

/// The TLS state of one connection.
#[derive(Debug)]
pub(super) struct TlsSession {
    client: ClientConnection,
    received_bytes: usize,
    trouble: TlsErrorExplainer,
}

impl TlsSession {
    pub fn trouble(&self) -> TlsErrorExplainer {
        self.trouble.clone()
    }

    /// Encrypts and sends all bytes by the deadline. The first call performs the handshake.
    pub fn send(
        &mut self,
        connection: &Connection,
        bytes: &[u8],
        deadline: Deadline,
    ) -> io::Result<()> {
        let (client, mut socket) = self.over(connection, deadline);
        let mut stream = rustls::Stream::new(client, &mut socket);
        stream.write_all(bytes)?;
        stream.flush()
    }

    /// Receives and decrypts data into `buffer`, and returns its length, or 0 at the end of the
    /// stream. It never sends, so the server's answer can be read even after sending has failed.
    pub fn receive(
        &mut self,
        connection: &Connection,
        buffer: &mut [u8],
        deadline: Deadline,
    ) -> io::Result<usize> {
        let (client, mut socket) = self.over(connection, deadline);
        loop {
            match client.reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // Treat this as a normal end of the stream, because many servers close without a
                // TLS close_notify.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                result => return result,
            }
            client.read_tls(&mut socket)?;
            client.process_new_packets().map_err(io::Error::other)?;
        }
    }

    /// Sends a TLS close_notify and waits briefly for the server to close, so that the server logs
    /// no error. Returns a failure if the server asked for a client certificate and now rejects
    /// this client.
    pub fn close(&mut self, connection: &Connection, deadline: Deadline) -> Option<Failure> {
        let (client, mut socket) = self.over(connection, deadline);
        client.send_close_notify();
        while client.wants_write() && client.write_tls(&mut socket).is_ok() {}
        if client.is_handshaking() {
            return None;
        }
        let (deadline, mut buffer, mut total) = (deadline.halfway(), [0; 4096], 0);
        while total < MAX_ANSWER_BYTES {
            match self.receive(connection, &mut buffer, deadline) {
                Ok(0) => break,
                Ok(count) => total += count,
                Err(error) => {
                    self.trouble.certificate_hint()?;
                    return self.trouble.failure_of(&error);
                }
            }
        }
        connection.wait_for_close(deadline);
        None
    }

    fn over<'a>(
        &'a mut self,
        connection: &'a Connection,
        deadline: Deadline,
    ) -> (&'a mut ClientConnection, Socket<'a>) {
        let received_bytes = &mut self.received_bytes;
        (
            &mut self.client,
            Socket {
                connection,
                deadline,
                received_bytes,
            },
        )
    }
}

/// Adapts a check's connection to the `Read` and `Write` traits that rustls needs, with a deadline
/// and a limit on received bytes.
struct Socket<'a> {
    connection: &'a Connection,
    deadline: Deadline,
    received_bytes: &'a mut usize,
}

impl Read for Socket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if *self.received_bytes >= MAX_RECEIVED_BYTES {
            let sentence = format!("no answer within {} KiB", MAX_RECEIVED_BYTES / 1024);
            return Err(io::Error::other(Error::General(sentence)));
        }
        let count = self.connection.receive(buffer, self.deadline)?;
        *self.received_bytes += count;
        Ok(count)
    }
}

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.connection.send(bytes, self.deadline)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Supplies the client certificate for one handshake, and records whether the server has requested
/// a certificate.
#[derive(Debug)]
struct CertificateOffer {
    certificate: Option<Arc<CertifiedKey>>,
    was_asked_for: AtomicBool,
}

impl ResolvesClientCert for CertificateOffer {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.was_asked_for.store(true, Ordering::Relaxed);
        self.certificate.clone()
    }

    fn has_certs(&self) -> bool {
        self.certificate.is_some()
    }
}

/// Turns the errors of one TLS session into readable check failures. It can be used after the
/// session has been dropped.
#[derive(Clone, Debug)]
pub(super) struct TlsErrorExplainer {
    offer: Arc<CertificateOffer>,
    key_prefix: &'static str,
}

impl TlsErrorExplainer {
    /// Returns a hint that the client certificate may be why the server refused the check. Returns
    /// `None` if the server has not requested a certificate.
    pub fn certificate_hint(&self) -> Option<&'static str> {
        let was_asked_for = self.offer.was_asked_for.load(Ordering::Relaxed);
        was_asked_for.then_some(match self.offer.certificate {
            Some(_) => "the server may not accept the certificate of tls_cert_file",
            None => "the server asks for a client certificate; set tls_cert_file",
        })
    }

    /// Converts a TLS error into a check failure. Returns `None` if `error` is not a TLS error.
    pub fn failure_of(&self, error: &io::Error) -> Option<Failure> {
        let error = error.get_ref()?.downcast_ref()?;
        let sentence = tls_errors::explain(error, self.key_prefix, self.certificate_hint());
        Some(Failure::Tls(sentence))
    }
}

/// Verifies a server's certificate as rustls does, but also accepts a certificate marked as an
/// authority if that exact certificate is in the CA file.
#[derive(Debug)]
struct Verifier {
    /// The trusted authorities. With `None`, nothing is verified, so even certificates that rustls
    /// cannot parse are accepted.
    authorities: Option<Arc<Authorities>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trusted) = &self.authorities else {
            return Ok(ServerCertVerified::assertion());
        };
        let parsed = ParsedCertificate::try_from(certificate)?;
        let (roots, algorithms) = (&trusted.roots, self.algorithms.all);
        match verify_server_cert_signed_by_trust_anchor(
            &parsed,
            roots,
            intermediates,
            now,
            algorithms,
        ) {
            // Accept a server certificate that is marked as an authority, provided that the CA file
            // contains that very certificate. `openssl req -x509` marks self-signed certificates
            // that way. The certificate's dates have already been verified when this error occurs.
            Err(Error::InvalidCertificate(CertificateError::Other(other)))
                if matches!(
                    other.0.downcast_ref(),
                    Some(webpki::Error::CaUsedAsEndEntity)
                ) =>
            {
                if !trusted.certificates.contains(certificate) {
                    let read = webpki::EndEntityCert::try_from(certificate);
                    let is_self_signed = read.is_ok_and(|it| it.issuer() == it.subject());
                    return Err(Error::InvalidCertificate(if is_self_signed {
                        CertificateError::UnknownIssuer
                    } else {
                        CertificateError::Other(other)
                    }));
                }
            }
            result => result?,
        }
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.authorities {
            Some(_) => {
                crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
            }
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.authorities {
            Some(_) => {
                crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
            }
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = self.algorithms.supported_schemes();
        if self.authorities.is_none() {
            // Also offer two schemes that ring cannot verify. That is harmless, because
            // verification is off.
            schemes.extend([
                SignatureScheme::ECDSA_NISTP521_SHA512,
                SignatureScheme::ED448,
            ]);
        }
        schemes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_is_the_host_header_without_its_port() {
        let hosts = ["a.test", "a.test:8443", "[::1]", "[::1]:8443"];
        assert_eq!(hosts.map(without_port), ["a.test", "a.test", "::1", "::1"]);
    }
}
