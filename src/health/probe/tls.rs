//! TLS for HTTPS checks, by the library rustls.

use std::io::{self, ErrorKind, Read, Write};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme,
};

use crate::config::{Authorities, HttpCheck};

use super::connection::Connection;
use super::{Deadline, Failure, NotRun};

/// The most bytes that one check reads: certificates, headers and body, with their framing.
const MAX_RECEIVED_BYTES: usize = 512 * 1024;
/// The most characters of an error, which may list the names in the server's certificate.
const MAX_ERROR_CHARS: usize = 300;

/// The TLS settings for one target.
#[derive(Debug)]
pub(super) struct TlsClient {
    config: Arc<ClientConfig>,
    name: String,
}

impl TlsClient {
    /// `host` is the request's `Host` header. It gives the name unless the check sets one.
    pub fn new(check: &HttpCheck, host: &str) -> TlsClient {
        #[allow(
            deprecated,
            reason = "ring has no post-quantum algorithms, but it builds quickly"
        )]
        let provider = crypto::ring::default_provider();
        let authorities = || {
            check
                .authorities
                .clone()
                .expect("they are read with the configuration")
        };
        let verifier = Verifier {
            authorities: check.tls_verify.then(authorities),
            algorithms: provider.signature_verification_algorithms,
        };
        let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .expect("ring supports TLS 1.2 and 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        // A resumed session would not show that the certificate has expired or was replaced.
        config.resumption = Resumption::disabled();
        TlsClient {
            config: Arc::new(config),
            name: check
                .tls_name
                .as_deref()
                .unwrap_or(without_port(host))
                .to_owned(),
        }
    }

    /// A session whose handshake takes place when it first sends.
    pub fn session(&self) -> Result<TlsSession, NotRun> {
        let name = ServerName::try_from(self.name.clone()).map_err(|_| {
            NotRun::Request(format!(
                "{:?} is not a host name; set http_tls_name",
                self.name
            ))
        })?;
        let client = ClientConnection::new(Arc::clone(&self.config), name);
        let client = client.map_err(|error| NotRun::Request(error.to_string()))?;
        Ok(TlsSession {
            client,
            received_bytes: 0,
        })
    }
}

/// The name or address in `name:443` or `[::1]:443`.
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
}

impl TlsSession {
    /// As [`Connection::send`].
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

    /// As [`Connection::receive`]. It sends nothing, so an answer is read even if sending has failed.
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
                // Many servers close without a close_notify.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                result => return result,
            }
            client.read_tls(&mut socket)?;
            client.process_new_packets().map_err(io::Error::other)?;
        }
    }

    /// Sends close_notify and reads the server's, so that the server logs no error.
    pub fn close(&mut self, connection: &Connection, deadline: Deadline) {
        let (client, mut socket) = self.over(connection, deadline);
        client.send_close_notify();
        while client.wants_write() && client.write_tls(&mut socket).is_ok() {}
        if !client.is_handshaking() {
            connection.wait_for_close(deadline);
        }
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

/// A connection as rustls uses it.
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

/// The failure for an error of TLS itself; `None` for other errors.
pub(super) fn failure_of(error: &io::Error) -> Option<Failure> {
    let sentence = match error.get_ref()?.downcast_ref()? {
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "the certificate is not signed by a trusted authority; see http_tls_ca_file".to_owned()
        }
        Error::InvalidCertificate(problem) => format!("bad certificate: {problem}"),
        Error::InvalidMessage(_) => "the answer is not TLS".to_owned(),
        other => other.to_string(),
    };
    let printable = sentence
        .chars()
        .map(|c| if c.is_ascii_graphic() { c } else { ' ' });
    Some(Failure::Tls(printable.take(MAX_ERROR_CHARS).collect()))
}

/// Verifies as rustls does, but also accepts a self-signed certificate that is in the CA file.
#[derive(Debug)]
struct Verifier {
    /// `None`: nothing is verified, so even certificates that rustls cannot read are accepted.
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
            // `openssl req -x509` marks a certificate as an authority. Its dates are verified by now.
            Err(Error::InvalidCertificate(CertificateError::Other(other)))
                if matches!(
                    other.0.downcast_ref(),
                    Some(webpki::Error::CaUsedAsEndEntity)
                ) =>
            {
                if !trusted.certificates.contains(certificate) {
                    return Err(CertificateError::UnknownIssuer.into());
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
        self.algorithms.supported_schemes()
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
