//! Supplies the files of the API explorer, which is an unmodified Swagger UI.
//!
//! The program embeds the ZIP archive of the whole Swagger UI project. Four files from it are
//! served, including the licence and the notice. They are unpacked at the first request, so an
//! unused explorer needs no memory.

use std::io::{self, Read};
use std::sync::OnceLock;

use flate2::bufread::DeflateDecoder;
use rawzip::{CompressionMethod, ZipArchive};
use utoipa_swagger_ui_vendored::SWAGGER_UI_VENDORED;

use super::{CSS, SCRIPT, TEXT};

/// The served files of Swagger UI. Each entry has the name below `/ui/v1/`, the content type, and
/// the path in the archive.
const FILES: [(&str, &str, &str); 4] = [
    ("swagger-ui.css", CSS, "dist/swagger-ui.css"),
    ("swagger-ui.js", SCRIPT, "dist/swagger-ui-bundle.js"),
    ("swagger-ui-license.txt", TEXT, "LICENSE"),
    ("swagger-ui-notice.txt", TEXT, "NOTICE"),
];

/// The maximum unpacked size of one file from the Swagger UI archive.
const MAX_FILE_BYTES: u64 = 4 << 20;

/// Returns the content type and the content of the Swagger UI file `name`, or `None` if that file
/// is not served.
pub fn file(name: &str) -> Option<(&'static str, &'static [u8])> {
    let at = FILES.iter().position(|(known, ..)| *known == name)?;
    let bytes = unpacked().get(at)?;
    Some((FILES[at].1, bytes))
}

fn unpacked() -> &'static [Vec<u8>] {
    static UNPACKED: OnceLock<Vec<Vec<u8>>> = OnceLock::new();
    UNPACKED
        .get_or_init(|| unpack().expect("the archive is part of the program, and a test reads it"))
}

/// Unpacks the served files from the Swagger UI archive, and returns their contents in the order of
/// [`FILES`].
fn unpack() -> io::Result<Vec<Vec<u8>>> {
    let archive = ZipArchive::from_slice(SWAGGER_UI_VENDORED).map_err(io::Error::other)?;
    let mut files = vec![Vec::new(); FILES.len()];
    let mut entries = archive.entries();
    while let Some(entry) = entries.next_entry().map_err(io::Error::other)? {
        // Strip the first directory from the path, because its name contains Swagger UI's version.
        let path = entry.file_path();
        let path = path.as_ref().splitn(2, |&byte| byte == b'/').nth(1);
        let Some(at) = FILES
            .iter()
            .position(|(.., known)| path == Some(known.as_bytes()))
        else {
            continue;
        };
        let packed = archive
            .get_entry(entry.wayfinder())
            .map_err(io::Error::other)?;
        // Treat any compressed entry as Deflate. An entry with another method would fail the
        // verification of checksum and size below.
        let bytes: Box<dyn Read> = match entry.compression_method() {
            CompressionMethod::STORE => Box::new(packed.data()),
            _ => Box::new(DeflateDecoder::new(packed.data())),
        };
        let unpacked = packed.verifying_reader(bytes);
        unpacked.take(MAX_FILE_BYTES).read_to_end(&mut files[at])?;
    }
    let missing = files.iter().position(Vec::is_empty);
    missing.map_or(Ok(files), |at| {
        let (.., path) = FILES[at];
        Err(io::Error::new(
            io::ErrorKind::NotFound,
            format!("{path} in the archive"),
        ))
    })
}
