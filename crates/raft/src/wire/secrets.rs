//! The secrets that the nodes of a cluster share, and the keys made from them.

use std::fmt;
use std::sync::Arc;

use sha2::{Digest, Sha256};

/// The minimum length of a peer secret. A shorter secret is unsafe, because an attacker who records
/// a connection can test any number of guesses offline.
pub const MIN_SECRET_BYTES: usize = 16;

/// The maximum number of secrets in use at once: a new secret and the secret that it replaces.
pub const MAX_SECRETS: usize = 2;

/// A prefix that is hashed with the secret, so that the derived key is useless for any other
/// purpose.
const CONTEXT: &[u8] = b"tcpffee peer secret, version 1\0";

/// The pre-shared key for encrypting connections: the SHA-256 hash of a fixed prefix and the peer
/// secret. Trailing line breaks in the secret are ignored.
#[derive(Clone, PartialEq, Eq)]
pub struct Key(pub(super) [u8; 32]);

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(…)")
    }
}

/// The peer secrets that this node accepts. Without a secret, connections are neither encrypted nor
/// authenticated.
///
/// A node with two secrets accepts both. It connects with the first secret, and tries the second if
/// a peer rejects the first. This allows replacing a secret without an interruption. Complete each
/// step on all nodes before the next:
///
/// 1. Add the new secret as the second secret.
/// 2. Move the new secret to the first position.
/// 3. Remove the old secret.
///
/// Step 1 may be skipped, but connections between changed and unchanged nodes then need two
/// attempts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Secrets {
    keys: Arc<[Key]>,
}

/// Why the configured peer secrets cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SecretError {
    /// A secret is shorter than [`MIN_SECRET_BYTES`]. Contains its length in bytes.
    #[error(
        "the peer secret has {0} bytes, but needs at least {MIN_SECRET_BYTES}: create one with \
         `head -c 32 /dev/urandom | base64`"
    )]
    TooShort(usize),
    /// There are more than [`MAX_SECRETS`] secrets. Contains their number.
    #[error("there are {0} peer secrets, but at most {MAX_SECRETS} can be used at once")]
    TooMany(usize),
}

impl Secrets {
    /// Returns an empty set of secrets, with which connections are not encrypted.
    pub fn none() -> Secrets {
        Secrets::default()
    }

    /// Derives the keys from the contents of secret files. Outgoing connections try the first
    /// secret first.
    ///
    /// # Errors
    /// Fails if there are too many secrets, or a secret is too short.
    pub fn new(contents: &[&[u8]]) -> Result<Secrets, SecretError> {
        if contents.len() > MAX_SECRETS {
            return Err(SecretError::TooMany(contents.len()));
        }
        let keys = contents.iter().map(|bytes| derive(bytes));
        Ok(Secrets {
            keys: keys.collect::<Result<_, _>>()?,
        })
    }

    /// Returns the keys derived from the secrets, in the order in which they are tried.
    pub fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// Returns `true` if no secret is configured.
    pub fn is_none(&self) -> bool {
        self.keys.is_empty()
    }
}

fn derive(secret: &[u8]) -> Result<Key, SecretError> {
    let end = secret.iter().rposition(|byte| !b"\r\n".contains(byte));
    let secret = &secret[..end.map_or(0, |last| last + 1)];
    if secret.len() < MIN_SECRET_BYTES {
        return Err(SecretError::TooShort(secret.len()));
    }
    let hash = Sha256::new().chain_update(CONTEXT).chain_update(secret);
    Ok(Key(hash.finalize().into()))
}
