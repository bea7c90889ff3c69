//! Limits the memory that the TOML parser takes, and gives it back afterwards.
//!
//! The size of a file says little about that memory: 16 MiB of `{},` take several GiB.

use toml_parser::Source;
use toml_parser::lexer::TokenKind;

/// The most memory that parsing one file may take.
const MAX_BYTES: u64 = 512_000_000;

/// The parser's memory for each token, including spaces, line ends and comments.
const TOKEN_BYTES: u64 = 64;
/// The parser's additional memory for a key.
const KEY_BYTES: u64 = 4 * TOKEN_BYTES;
/// The parser's additional memory for a table or an array.
const TABLE_BYTES: u64 = 20 * TOKEN_BYTES;

/// The size from which a text or a list can leave megabytes of freed memory behind.
const LARGE_BYTES: usize = 256 << 10;

/// Returns the freed memory to the system after a text has been parsed or a list has been dropped, if
/// its size in `bytes` is large. glibc would keep the memory, and each reload could add more.
pub(super) fn release_after(bytes: usize) {
    if bytes >= LARGE_BYTES {
        // SAFETY: malloc_trim has no preconditions, and touches only free memory.
        #[cfg(target_env = "gnu")]
        unsafe {
            libc::malloc_trim(0);
        }
    }
}

/// Returns whether parsing `text` would take more than [`MAX_BYTES`].
pub(super) fn is_exceeded_by(text: &str) -> bool {
    let (mut bytes, mut dots) = (0, 0);
    Source::new(text).lex().any(|token| {
        bytes += TOKEN_BYTES;
        match token.kind() {
            TokenKind::Dot => dots += 1,
            TokenKind::Comma | TokenKind::Newline => dots = 0,
            TokenKind::LeftSquareBracket | TokenKind::LeftCurlyBracket => bytes += TABLE_BYTES,
            // Each dot in a key or a section's name creates a table.
            TokenKind::Equals | TokenKind::RightSquareBracket => {
                bytes += KEY_BYTES + TABLE_BYTES * std::mem::take(&mut dots);
            }
            _ => {}
        }
        bytes > MAX_BYTES
    })
}
