//! Keys without an address are stored as made-up addresses, which saved tables contain.

use crate::stick_table::Key;

#[test]
fn the_stored_form_of_these_keys_never_changes() {
    let stored = ["*", "*/aa"].map(|key| Key::parse(key).unwrap().ip.to_string());
    assert_eq!(
        stored,
        ["100::4193:fd1b:681d:cd25", "100::5721:2b1:b709:20e3"]
    );
}
