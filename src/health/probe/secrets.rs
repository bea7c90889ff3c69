//! Quotes a server's answer without the secrets of the request, and a program's output without those
//! of its arguments. Error messages often repeat their input, which may contain a password or a token.

use percent_encoding::percent_decode;

use crate::config::{HttpCheck, MAX_SHOWN_BYTES, Step, quoted_bytes, url_login};

/// The length from which a word of the request is masked. Shorter words, such as `PING` or `1`, also
/// occur in answers that do not repeat the request.
const MIN_SECRET_BYTES: usize = 6;

/// Quotes the `body` of a response. Masks the request's query, header values and body. Their parameters
/// and values are also masked separately, because error pages often escape the `&` between
/// parameters, or repeat only one value.
pub(super) fn quoted_http_answer(body: &[u8], check: &HttpCheck) -> String {
    let query = check.target.split_once('?').unwrap_or_default().1;
    let parameters = query.split('&').filter(|it| !it.is_empty());
    let headers = check.headers.iter();
    let headers = headers.filter(|(name, _)| !name.eq_ignore_ascii_case("Host"));
    let texts = headers.map(|(_, value)| value).chain(&check.body);
    let words = texts.flat_map(|it| long_words(it.as_bytes()));
    let words = parameters.map(str::as_bytes).chain(words);
    let values = words.clone().chain(long_words(query.as_bytes()));
    quoted_without(body, words.chain(values.flat_map(assigned_values)))
}

/// Quotes the `output` of a program. Masks the value after each `=` in its `arguments`, and the
/// password of a URL. Other arguments stay readable, because most of them explain the failure. So
/// does a value that begins with a placeholder, such as `${TARGET_HOST}`.
///
/// The `arguments` are given as configured, and `expand` replaces the placeholders in a text.
pub(super) fn quoted_output(
    output: &[u8],
    arguments: &[String],
    expand: impl Fn(&str) -> String,
) -> String {
    let whole = arguments.iter().map(String::as_bytes);
    let texts = whole.clone().chain(whole.flat_map(long_words));
    let logins = arguments.iter().filter_map(|it| Some(&it[url_login(it)?]));
    let passwords = logins.map(|it| it.split_once(':').map_or(it, |(_, password)| password));
    let values = texts.flat_map(assigned_values).map(String::from_utf8_lossy);
    let values = values.filter(|it| !it.starts_with("${TARGET_"));
    let secrets = values.map(|it| expand(&it)).chain(passwords.map(&expand));
    let secrets = Vec::from_iter(secrets.filter(|it| it.len() >= MIN_SECRET_BYTES));
    quoted_without(output, secrets.iter().map(String::as_bytes))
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
fn long_words(text: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    text.split(|byte| byte.is_ascii_control() || b" &\"',;".contains(byte))
        .filter(|word| word.len() >= MIN_SECRET_BYTES)
}

/// Iterates over the rest of `text` after each `=`, such as the token of `token=TOKEN`.
fn assigned_values(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let signs = (0..text.len()).filter(|&at| text[at] == b'=');
    let values = signs.map(|at| &text[at + 1..]);
    values.filter(|value| value.len() >= MIN_SECRET_BYTES)
}

/// Quotes `answer`, with asterisks in place of each of the `secrets`.
fn quoted_without<'a>(answer: &[u8], secrets: impl Iterator<Item = &'a [u8]>) -> String {
    let mut shown = answer.to_vec();
    for secret in secrets {
        for start in 0..answer.len().min(MAX_SHOWN_BYTES) {
            if let Some(length) = repeated_length(&answer[start..], secret) {
                shown[start..][..length].fill(b'*');
            }
        }
    }
    quoted_bytes(&shown)
}

/// Returns the length of `secret` at the start of `answer`, or `None` if it is not there. A server
/// may repeat the secret with its `%XX` escapes decoded.
fn repeated_length(answer: &[u8], secret: &[u8]) -> Option<usize> {
    if answer.starts_with(secret) {
        return Some(secret.len());
    }
    percent_decode(secret).try_fold(0, |length, byte| {
        (answer.get(length) == Some(&byte)).then_some(length + 1)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::test_support::check_with;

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
    fn a_value_that_is_repeated_without_its_name_is_masked() {
        for keys in [
            "http_target = '/?n=1&token=se+ame'",
            "http_target = '/?token=se%2Bame;n=1'",
            "http_method = 'POST'\nhttp_body = 'n=1&token=se%2bame'",
            "http_headers = { Cookie = 'n=1; token=se+ame' }",
        ] {
            let check = check_with(keys);
            let quoted = quoted_http_answer(b"error 1: bad token se+ame", check.http().unwrap());
            assert_eq!(quoted, r#""error 1: bad token ******""#, "{keys}");
        }
    }

    #[test]
    fn of_the_arguments_only_values_and_passwords_are_masked() {
        for (argument, expected) in [
            ("--password=sesame", "******"),
            ("PGPASSWORD=sesame psql", "******"),
            ("http://db/?user=probe&token=sesame&n=1", "******"),
            ("redis://probe:sesame@db", "******"),
            ("sesame", "sesame"),
            ("27000@sesame", "sesame"),
            ("sesame=1", "sesame"),
        ] {
            let arguments = [argument.to_owned()];
            let quoted = quoted_output(b"error 1 for probe: sesame", &arguments, str::to_owned);
            assert_eq!(
                quoted,
                format!("\"error 1 for probe: {expected}\""),
                "{argument}"
            );
        }
    }

    #[test]
    fn a_value_that_begins_with_a_placeholder_stays_readable() {
        let expand = |text: &str| text.replace("${TARGET_HOST}", "db.test");
        for (argument, expected) in [
            ("--host=${TARGET_HOST}", "db.test:80 /sesame@db.test"),
            ("--to=${TARGET_HOST}:80", "db.test:80 /sesame@db.test"),
            ("--password=/sesame", "db.test:80 *******@db.test"),
            (
                "--login=sesame@${TARGET_HOST}",
                "db.test:80 /**************",
            ),
            ("h=${TARGET_HOST} p=sesame", "db.test:80 /******@db.test"),
        ] {
            let output = b"db.test:80 /sesame@db.test";
            let quoted = quoted_output(output, &[argument.to_owned()], expand);
            assert_eq!(quoted, format!("\"{expected}\""), "{argument}");
        }
    }

    #[test]
    fn a_secret_is_found_as_sent_or_with_its_escapes_decoded() {
        for (answer, expected) in [
            ("a%2Fb%zz%4 ", Some(10)),
            ("a/b%zz%4 ", Some(8)),
            ("a/b%zz%", None),
            ("a/c%zz%4", None),
        ] {
            let length = repeated_length(answer.as_bytes(), b"a%2Fb%zz%4");
            assert_eq!(length, expected, "{answer}");
        }
    }

    #[test]
    fn a_password_that_the_quote_cuts_off_is_masked() {
        let start = ".".repeat(MAX_SHOWN_BYTES - 3);
        let quoted = quoted_after("sesame", &format!("{start}sesame"));
        assert!(quoted.starts_with(&format!("\"{start}***\"")), "{quoted}");
    }
}
