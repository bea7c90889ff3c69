//! Quotes a server's answer without the secrets of the request. Error messages often repeat the
//! request, which may contain a password or a token.

use crate::config::{HttpCheck, MAX_SHOWN_BYTES, Step, quoted_bytes};

/// The length from which a word of the request is masked. Shorter words, such as `PING` or `1`, also
/// occur in answers that do not repeat the request.
const MIN_SECRET_BYTES: usize = 6;

/// Quotes the `body` of a response. Masks the request's query, header values and body. The query's
/// parameters are masked separately, because error pages often escape the `&` between them.
pub(super) fn quoted_http_answer(body: &[u8], check: &HttpCheck) -> String {
    let query = check.target.split_once('?').unwrap_or_default().1;
    let parameters = query.split('&').filter(|it| !it.is_empty());
    let headers = check.headers.iter();
    let values = headers.filter(|(name, _)| !name.eq_ignore_ascii_case("Host"));
    let texts = values.map(|(_, value)| value).chain(&check.body);
    let secrets = texts.flat_map(|it| long_words(it.as_bytes()));
    quoted_without(body, parameters.map(str::as_bytes).chain(secrets))
}

/// Quotes the bytes that a check with `steps` has received. Masks the text of each `send`.
pub(super) fn quoted_step_answer(received: &[u8], steps: &[Step]) -> String {
    let sent = steps.iter().filter_map(|step| match step {
        Step::Send(bytes) => Some(long_words(bytes)),
        Step::Expect(_) => None,
    });
    quoted_without(received, sent.flatten())
}

/// Iterates over the words of `text` that may be secrets. A server may repeat a single word, such as
/// the token of `Bearer TOKEN` or a string of a JSON object.
fn long_words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| byte.is_ascii_control() || b" &\"',;".contains(byte))
        .filter(|word| word.len() >= MIN_SECRET_BYTES)
}

/// Quotes `answer`, with asterisks in place of each of the `secrets`.
fn quoted_without<'a>(answer: &[u8], secrets: impl Iterator<Item = &'a [u8]>) -> String {
    let mut shown = answer.to_vec();
    for secret in secrets {
        for start in 0..answer.len().min(MAX_SHOWN_BYTES) {
            if answer[start..].starts_with(secret) {
                shown[start..][..secret.len()].fill(b'*');
            }
        }
    }
    quoted_bytes(&shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quoted_after(sent: &str, received: &str) -> String {
        quoted_step_answer(received.as_bytes(), &[Step::Send(sent.as_bytes().into())])
    }

    #[test]
    fn a_repeated_password_is_masked_and_the_rest_stays_readable() {
        assert_eq!(
            quoted_after(
                "AUTH sesame\r\nPING\r\n",
                "-ERR unknown command AUTH: sesame"
            ),
            r#""-ERR unknown command AUTH: ******""#
        );
        assert_eq!(
            quoted_after("AUTH sesame\r\nPING\r\n", "-LOADING, no PING yet"),
            r#""-LOADING, no PING yet""#
        );
    }

    #[test]
    fn a_password_that_the_quote_cuts_off_is_masked() {
        let start = ".".repeat(MAX_SHOWN_BYTES - 3);
        let quoted = quoted_after("sesame", &format!("{start}sesame"));
        assert!(quoted.starts_with(&format!("\"{start}***\"")), "{quoted}");
    }
}
