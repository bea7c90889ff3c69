//! The public items of released versions that the program no longer uses.
//!
//! Code that compiled against a release must keep compiling and working, so a released type never
//! gets a new field or variant. When a type has to grow, the program switches to a private type,
//! and the released type moves here. The released type is re-exported at its old path, and converts
//! to the private type and back. A released method with such a type in its signature moves here
//! too. It calls the private method, which has another name.
//!
//! A `Config` that was read from a file also preserves newer settings for which it has no field.
//! Other newer features are not available through these items.
//!
//! To make a type private, follow these steps, as `git grep -w GroupSettings src/released` shows for a group's settings:
//!
//! 1. Rename the type, and make it `pub(crate)`. The program uses only this type.
//! 2. Declare a copy with the released name and fields in this module, and export it at the old path. The macro `mirror!` writes
//!    the conversions. A public function that must return a new variant returns the closest released one.
//! 3. Move each public function that has the type in its signature here too, and let it call the private function. A public struct with
//!    a field of that type needs the same three steps.
//! 4. Run `.ci/semver`, and the tests in `tests/released/library.rs`.

// Allow undocumented fields and variants here. They are documented in the earlier releases that
// introduced them.
#![allow(missing_docs)]
// Allow these lints. They fire as long as an internal type has exactly the same fields and variants
// as its public copy in this module.
#![allow(clippy::needless_update, unreachable_patterns)]

pub mod cli;
pub mod cluster;
pub mod command;
pub mod config;
pub mod control;
mod groups;
mod mirror;
pub mod proxy;
pub mod replicated;
pub mod stick_table;
pub mod supervisor;
