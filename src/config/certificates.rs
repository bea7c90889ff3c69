//! The certificates that TLS health checks trust and present. They are read together with the
//! configuration, so a bad file is rejected like a bad setting, and a reload picks up a changed
//! file.

use std::collections::HashMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{Error, InconsistentKeys, RootCertStore};

use super::healthchecks::HealthCheck;
use super::load::read_named_file;
use super::table::Table;
use super::text::BYTE_ORDER_MARK;
use crate::util::counted;

const NO_CERTIFICATE: &str =
    "has no usable certificate, expected PEM (-----BEGIN CERTIFICATE-----)";

/// Returns the cryptographic provider (ring) that TLS health checks use.
pub(crate) fn tls_algorithms() -> CryptoProvider {
    #[allow(
        deprecated,
        reason = "ring has no post-quantum algorithms, but it builds quickly"
    )]
    rustls::crypto::ring::default_provider()
}

/// The trusted certificates from a CA file or from the system's trust store. Displays as
/// `2 certificates, checksum 1c291ca3`.
#[derive(Debug)]
pub struct Authorities {
    /// All certificates that were read, including unusable ones.
    pub certificates: Vec<CertificateDer<'static>>,
    /// The certificates that are usable as trust anchors. There is at least one.
    pub roots: RootCertStore,
    checksum: u32,
}

impl PartialEq for Authorities {
    fn eq(&self, other: &Authorities) -> bool {
        self.certificates == other.certificates
    }
}

impl fmt::Display for Authorities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = counted(self.roots.len() as u64, "certificate");
        write!(f, "{count}, checksum {:08x}", self.checksum)
    }
}

impl Authorities {
    /// Builds the trust store from `certificates`. Returns `None` if none of them is usable.
    fn new(certificates: Vec<CertificateDer<'static>>) -> Option<Authorities> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        (!roots.is_empty()).then(|| Authorities {
            checksum: checksum(&certificates),
            certificates,
            roots,
        })
    }
}

/// A certificate with its private key. Displays as `checksum 1c291ca3`.
#[derive(Debug)]
pub struct ClientCertificate(pub(crate) Arc<CertifiedKey>);

impl PartialEq for ClientCertificate {
    fn eq(&self, other: &ClientCertificate) -> bool {
        self.0.cert == other.0.cert
    }
}

impl fmt::Display for ClientCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "checksum {:08x}", checksum(&self.0.cert))
    }
}

fn checksum(certificates: &[CertificateDer<'_>]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    certificates.iter().for_each(|it| hasher.update(it));
    hasher.finalize()
}

type Contents<T> = Result<Arc<T>, String>;

/// A cache of the certificate files that one configuration refers to, so that each file is read
/// once.
#[derive(Default)]
pub(super) struct CertificateFiles {
    /// The trusted certificates by path of the CA file. The key `None` means the system's trust
    /// store.
    authorities: HashMap<Option<PathBuf>, Contents<Authorities>>,
    /// The client certificates, by the paths of the certificate file and the private key file.
    clients: HashMap<(PathBuf, PathBuf), Contents<ClientCertificate>>,
}

impl CertificateFiles {
    /// Loads the CA certificates and the client certificate of a TLS health check into `check`.
    /// Errors are reported at the corresponding key of `table`.
    pub fn read(&mut self, table: &Table<'_>, check: &mut HealthCheck) {
        let tls = &mut check.tls;
        let report = |keys: &[&str], sentence: String| {
            if let Some(entry) = keys.iter().find_map(|key| table.get(key)) {
                entry.error(sentence);
            }
        };
        if tls.is_on && tls.verify {
            let read = self.authorities.entry(tls.ca_file.clone());
            let read = read.or_insert_with_key(|path| match path {
                Some(path) => authorities_in(path).map(Arc::new),
                None => system_authorities(tls.key_prefix).map(Arc::new),
            });
            let keys = ["tls_ca_file", "http_tls_ca_file", "tls", "http_tls"];
            tls.authorities = read.clone().map_err(|why| report(&keys, why)).ok();
        }
        if let Some(file) = tls.cert_file.as_ref().filter(|_| tls.is_on) {
            let key_file = tls.key_file.as_ref().unwrap_or(file);
            let read = self.clients.entry((file.clone(), key_file.clone()));
            let read = read.or_insert_with(|| client_certificate(file, key_file).map(Arc::new));
            let keys = ["tls_cert_file"];
            tls.certificate = read.clone().map_err(|why| report(&keys, why)).ok();
        }
    }
}

fn authorities_in(path: &Path) -> Result<Authorities, String> {
    Authorities::new(certificates_in(path)?).ok_or_else(|| format!("{path:?} {NO_CERTIFICATE}"))
}

fn system_authorities(key_prefix: &str) -> Result<Authorities, String> {
    // Read `SSL_CERT_FILE` with our own parser first, although `rustls_native_certs` reads it too.
    // That crate would skip a certificate that follows a byte-order mark. It would also block if
    // the path is a pipe, which our parser rejects.
    let named = std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty());
    let named = named.map(|path| certificates_in(Path::new(&path)));
    let mut certificates = named
        .unwrap_or(Ok(Vec::new()))
        .map_err(|why| format!("SSL_CERT_FILE: {why}"))?;
    certificates.extend(rustls_native_certs::load_native_certs().certs);
    certificates.sort_by(|one, other| one.cmp(other));
    certificates.dedup();
    Authorities::new(certificates).ok_or_else(|| {
        format!(
            "this system has no certificate authorities; install the package ca-certificates, or \
             set {key_prefix}tls_ca_file"
        )
    })
}

fn client_certificate(file: &Path, key_file: &Path) -> Result<ClientCertificate, String> {
    let (chain, text) = (certificates_in(file)?, pem_text(key_file)?);
    if text.contains("BEGIN ENCRYPTED") || text.contains("4,ENCRYPTED") {
        return Err(format!(
            "{key_file:?} has a key with a password; `openssl pkey` writes it without"
        ));
    }
    let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| {
        format!("{key_file:?} has no private key (-----BEGIN PRIVATE KEY-----); see tls_key_file")
    })?;
    let key = tls_algorithms().key_provider.load_private_key(key);
    let key = key.map_err(|_| {
        format!(
            "{key_file:?} has an unusable key, expected RSA with 2,048 to 4,096 bits, P-256, P-384 \
             or Ed25519"
        )
    })?;
    let certified = CertifiedKey::new(chain, key);
    // Fail only if the private key does not match the certificate. Other errors mean that rustls
    // cannot parse the certificate, but the checked server may still accept it.
    if certified.keys_match() == Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) {
        return Err(format!(
            "the key in {key_file:?} does not belong to the first certificate in {file:?}"
        ));
    }
    Ok(ClientCertificate(Arc::new(certified)))
}

/// Reads all certificates in a PEM file. Fails if the file has none, or has a damaged section.
fn certificates_in(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = pem_text(path)?;
    match CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => Err(format!("{path:?} {NO_CERTIFICATE}")),
        Ok(found) => Ok(found),
        Err(_) => Err(format!("{path:?} has a damaged or incomplete PEM section")),
    }
}

/// Reads a PEM file and normalises its text for the parser. This removes indentation, tolerates
/// comments in any encoding, and repairs concatenated files, which may contain byte-order marks and
/// lack line ends.
fn pem_text(path: &Path) -> Result<String, String> {
    const MAX_PEM_BYTES: u64 = 4 << 20;
    let (text, _) = read_named_file(path, MAX_PEM_BYTES)?;
    let text = text.replace(BYTE_ORDER_MARK, "\n");
    let text = text.replace("-----BEGIN ", "\n-----BEGIN ");
    Ok(Vec::from_iter(text.lines().map(str::trim)).join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_and_indented_files_are_read_whole() {
        let one = "  -----BEGIN CERTIFICATE-----\r\n  AAAA\r\n  -----END CERTIFICATE-----";
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("{one}{}", one.trim_start())).unwrap();
        assert_eq!(certificates_in(file.path()).unwrap().len(), 2);
    }
}
