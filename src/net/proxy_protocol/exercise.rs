//! Properties that the PROXY header parser must have for any input. The fuzz target and a property
//! test check them.

use super::{MAX_HEADER_BYTES, MAX_LINE_BYTES, read, v1, v2};

/// Parses `bytes` and its prefixes as a PROXY header, then encodes the parsed header and parses it
/// again.
///
/// # Panics
/// If more bytes change a result that was already final, if a header exceeds its size limit, or if
/// the round trip changes the header.
pub fn headers(bytes: &[u8]) {
    let whole = read(bytes);
    // Find the shortest prefix that gives a final result. A few longer prefixes are then enough to
    // test that further bytes do not change the result.
    let decided = (0..=bytes.len()).find(|&length| read(&bytes[..length]) != Ok(None));
    let Some(decided) = decided else {
        assert_eq!(whole, Ok(None));
        assert!(
            bytes.len() < MAX_HEADER_BYTES,
            "it waits for more than the limit"
        );
        return;
    };
    for length in [decided, decided + 1, decided + 100] {
        let piece = &bytes[..length.min(bytes.len())];
        assert_eq!(read(piece), whole, "{length} of {} bytes", bytes.len());
    }
    let Ok(Some((header, length))) = whole else {
        assert!(decided <= MAX_HEADER_BYTES);
        return;
    };
    assert_eq!(length, decided, "the last byte completes it");
    let Some(addresses) = header.addresses else {
        return;
    };
    let written = v2(addresses, &header.tlvs);
    assert_eq!(read(&written), Ok(Some((header, written.len()))));
    let line = v1(addresses);
    assert!(line.len() <= MAX_LINE_BYTES);
    let read = read(&line).map(|read| read.map(|(header, length)| (header.addresses, length)));
    assert_eq!(read, Ok(Some((Some(addresses), line.len()))));
}
