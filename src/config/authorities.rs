//! The certificates that HTTPS checks trust. They are read with the configuration, so a bad file is
//! refused like a bad setting, and a reload applies a changed one.

use std::collections::HashMap;
use std::fmt;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::healthchecks::HealthCheck;
use super::load::{MAX_FILE_BYTES, too_large};
use super::table::Table;
use crate::util::counted;

/// Where Debian, Red Hat, SUSE and Alpine keep the system's certificate authorities.
const SYSTEM_FILES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The contents of a CA file. Displays as `2 certificates, checksum 1c291ca3`.
#[derive(Debug)]
pub struct Authorities {
    /// The certificates of the file.
    pub certificates: Vec<CertificateDer<'static>>,
    /// Those that can be used, at least one.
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

/// The files that were read, so that each is read once. `None` is the system's.
#[derive(Default)]
pub(super) struct AuthorityFiles(HashMap<Option<PathBuf>, Result<Arc<Authorities>, String>>);

impl AuthorityFiles {
    /// Gives a check its authorities, if it verifies certificates.
    pub fn read(&mut self, table: &Table<'_>, check: &mut HealthCheck) {
        let Some(http) = check
            .http
            .as_mut()
            .filter(|http| http.tls && http.tls_verify)
        else {
            return;
        };
        let file = self.0.entry(http.tls_ca_file.clone());
        match file.or_insert_with_key(|path| read(path.clone())) {
            Ok(authorities) => http.authorities = Some(Arc::clone(authorities)),
            Err(sentence) => {
                let entry = table.get("http_tls_ca_file").or(table.get("http_tls"));
                entry.expect("http_tls is set").error(sentence.clone());
            }
        }
    }
}

/// Reads this file, or else the system's.
fn read(path: Option<PathBuf>) -> Result<Arc<Authorities>, String> {
    let of_system = || {
        SYSTEM_FILES
            .iter()
            .map(PathBuf::from)
            .find(|path| path.exists())
    };
    let path = path.or_else(of_system).ok_or(
        "this system has no certificate authorities; install the package ca-certificates, or set \
         http_tls_ca_file",
    )?;
    let authorities = read_file(&path).map_err(|sentence| format!("{path:?} {sentence}"))?;
    Ok(Arc::new(authorities))
}

fn read_file(path: &Path) -> Result<Authorities, String> {
    let unreadable = |error| format!("cannot be read: {error}");
    // Opening a pipe would block.
    if !path.metadata().map_err(unreadable)?.is_file() {
        return Err("is not a regular file".to_owned());
    }
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path).map_err(unreadable)?;
    file.take(MAX_FILE_BYTES + 1)
        .read_to_end(&mut bytes)
        .map_err(unreadable)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(too_large());
    }
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    let certificates = certificates.map_err(|_| "has a damaged or incomplete PEM section")?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.iter().cloned());
    if roots.is_empty() {
        return Err(
            "has no usable certificate, expected PEM (-----BEGIN CERTIFICATE-----)".to_owned(),
        );
    }
    Ok(Authorities {
        certificates,
        roots,
        checksum: crc32fast::hash(&bytes),
    })
}
