//! Declares a binary layout once, for both encoding and decoding.
//!
//! A *layout* is a type that implements [`Layout`], such as [`Varint`] or `Maybe<Fixed>`. Each
//! format has one layout type of its own for the usual encoding of its values, and lists the fields
//! of those values with [`layouts!`].

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use super::bytes::{Malformed, Reader, put_option, put_text, put_varint};

/// The result of decoding.
pub(crate) type Result<T> = std::result::Result<T, Malformed>;

/// One way to write values of type `T` as bytes, and to read them again.
pub(crate) trait Layout<T> {
    /// Appends the bytes of `value` to `out`.
    fn put(out: &mut Vec<u8>, value: &T);

    /// Reads one value from the front of `reader`.
    fn get(reader: &mut Reader<'_>) -> Result<T>;

    /// Returns the bytes of `value`.
    fn encode(value: &T) -> Vec<u8> {
        let mut out = Vec::new();
        Self::put(&mut out, value);
        out
    }

    /// Decodes a value that must fill all of `bytes`.
    fn decode(bytes: &[u8]) -> Result<T> {
        let mut reader = Reader::new(bytes);
        let value = Self::get(&mut reader)?;
        reader.finish().map(|()| value)
    }
}

/// Implements [`Layout`] for the layout type before the colon, once for each declaration. Fields
/// are stored in the order of the declaration. A field has the layout after its colon, or else the
/// layout that is being declared.
///
/// - `use u64: Varint;` gives a type the bytes of another layout.
/// - `struct Name { a, b: Fixed; c = 0 };` stores `a` and `b`. Decoding sets `c` to 0. With
///   `require |it| condition => Error` before the last semicolon, decoding also checks the value.
/// - `enum Name { 7: [a, b] => (Name::Variant { a, b }), };` stores the kind byte 7, then `a` and
///   `b`. The part in parentheses is both the pattern for encoding and the expression for decoding.
///   With `if condition` after it, only values that meet the condition are encoded as this kind.
///   Encoding uses the first line that matches. Decoding does not check the condition.
macro_rules! layouts {
    (@of) => { Self };
    (@of $of:ty) => { $of };
    ($layout:ident:) => {};
    ($layout:ident: use $type:ty: $of:ty; $($rest:tt)*) => {
        impl Layout<$type> for $layout {
            fn put(out: &mut Vec<u8>, value: &$type) {
                <$of>::put(out, value);
            }

            fn get(reader: &mut Reader<'_>) -> Result<$type> {
                <$of>::get(reader)
            }
        }
        layouts! { $layout: $($rest)* }
    };
    (
        $layout:ident:
        struct $type:ty { $($field:tt $(: $of:ty)?),+ $(; $($other:ident = $default:expr),+)? }
        $(require $condition:expr => $error:ident)?;
        $($rest:tt)*
    ) => {
        impl Layout<$type> for $layout {
            fn put(out: &mut Vec<u8>, value: &$type) {
                $(<layouts!(@of $($of)?)>::put(out, &value.$field);)+
            }

            fn get(reader: &mut Reader<'_>) -> Result<$type> {
                type Value = $type;
                let value = Value {
                    $($field: <layouts!(@of $($of)?)>::get(reader)?,)+
                    $($($other: $default,)+)?
                };
                $(
                    let is_valid: fn(&Value) -> bool = $condition;
                    if !is_valid(&value) {
                        return Err(Malformed::$error);
                    }
                )?
                Ok(value)
            }
        }
        layouts! { $layout: $($rest)* }
    };
    (
        $layout:ident:
        enum $type:ty {
            $($kind:literal: [$($field:ident $(: $of:ty)?),*] => ($($shape:tt)+) $(if $guard:expr)?,)+
        };
        $($rest:tt)*
    ) => {
        impl Layout<$type> for $layout {
            fn put(out: &mut Vec<u8>, value: &$type) {
                match value {
                    $($($shape)+ $(if $guard)? => {
                        out.push($kind);
                        $(<layouts!(@of $($of)?)>::put(out, $field);)*
                    })+
                }
            }

            fn get(reader: &mut Reader<'_>) -> Result<$type> {
                match reader.u8()? {
                    $($kind => {
                        $(let $field = <layouts!(@of $($of)?)>::get(reader)?;)*
                        Ok($($shape)+)
                    })+
                    other => Err(Malformed::UnknownKind(other)),
                }
            }
        }
        layouts! { $layout: $($rest)* }
    };
}
pub(crate) use layouts;

/// An output buffer or a [`Reader`], so that one function can both write and read a layout. This
/// suits fields that a later format version has appended, which are read into existing values. Such
/// a function needs mutable values, so a writer passes it a copy.
pub(crate) trait Transfer {
    /// Writes `value` to the buffer, or replaces it by the reader's next value.
    fn field<L: Layout<T>, T>(&mut self, value: &mut T) -> Result<()>;
}

impl Transfer for Vec<u8> {
    fn field<L: Layout<T>, T>(&mut self, value: &mut T) -> Result<()> {
        L::put(self, value);
        Ok(())
    }
}

impl Transfer for Reader<'_> {
    fn field<L: Layout<T>, T>(&mut self, value: &mut T) -> Result<()> {
        L::get(self).map(|read| *value = read)
    }
}

/// The layout with a fixed width: little-endian numbers, the octets of an IP address, and 0 or 1
/// for a `bool`.
pub(crate) struct Fixed;

/// The layout of a number as a LEB128 varint.
pub(crate) struct Varint;

/// Implements layouts of plain values, each from a function that writes and one that reads.
macro_rules! plain {
    ($($layout:ident for $type:ty: $put:expr, $get:expr;)+) => {$(
        impl Layout<$type> for $layout {
            fn put(out: &mut Vec<u8>, value: &$type) {
                let put: fn(&mut Vec<u8>, $type) = $put;
                put(out, *value);
            }

            fn get(reader: &mut Reader<'_>) -> Result<$type> {
                let get: fn(&mut Reader<'_>) -> Result<$type> = $get;
                get(reader)
            }
        }
    )+};
}

plain! {
    Fixed for bool: |out, it| out.push(it.into()), |from| from.flag();
    Fixed for u8: Vec::push, |from| from.u8();
    Fixed for u32: |out, it| out.extend(it.to_le_bytes()), |from| from.u32();
    Fixed for u64: |out, it| out.extend(it.to_le_bytes()), |from| from.u64();
    Fixed for Ipv4Addr: |out, it| out.extend(it.octets()), |from| from.array::<4>().map(Ipv4Addr::from);
    Fixed for Ipv6Addr: |out, it| out.extend(it.octets()), |from| from.array::<16>().map(Ipv6Addr::from);
    Varint for u32: |out, it| put_varint(out, it.into()), |from| from.varint32();
    Varint for u64: put_varint, |from| from.varint();
}

/// The layout of a string: its length as a varint, and its UTF-8 bytes. Encoding truncates the
/// string to `MAX` bytes, and decoding rejects a longer one.
pub(crate) struct Text<const MAX: usize>;

impl<const MAX: usize> Layout<String> for Text<MAX> {
    fn put(out: &mut Vec<u8>, value: &String) {
        put_text(out, value, MAX);
    }

    fn get(reader: &mut Reader<'_>) -> Result<String> {
        reader.text(MAX)
    }
}

/// The layout of an `Option`: a flag byte, and then the value in layout `L` if there is one.
pub(crate) struct Maybe<L>(PhantomData<L>);

impl<T, L: Layout<T>> Layout<Option<T>> for Maybe<L> {
    fn put(out: &mut Vec<u8>, value: &Option<T>) {
        put_option(out, value.as_ref(), L::put);
    }

    fn get(reader: &mut Reader<'_>) -> Result<Option<T>> {
        reader.option(L::get)
    }
}

/// The layout of an `Arc` or a `Box`: its content in layout `L`.
pub(crate) struct Content<L>(PhantomData<L>);

impl<T, L: Layout<T>> Layout<Arc<T>> for Content<L> {
    fn put(out: &mut Vec<u8>, value: &Arc<T>) {
        L::put(out, value);
    }

    fn get(reader: &mut Reader<'_>) -> Result<Arc<T>> {
        L::get(reader).map(Arc::new)
    }
}

impl<T, L: Layout<T>> Layout<Box<T>> for Content<L> {
    fn put(out: &mut Vec<u8>, value: &Box<T>) {
        L::put(out, value);
    }

    fn get(reader: &mut Reader<'_>) -> Result<Box<T>> {
        L::get(reader).map(Box::new)
    }
}

impl<X, Y, A: Layout<X>, B: Layout<Y>> Layout<(X, Y)> for (A, B) {
    fn put(out: &mut Vec<u8>, value: &(X, Y)) {
        A::put(out, &value.0);
        B::put(out, &value.1);
    }

    fn get(reader: &mut Reader<'_>) -> Result<(X, Y)> {
        Ok((A::get(reader)?, B::get(reader)?))
    }
}

/// The layout of a list: the number of items in layout `Count`, and then each item in layout `L`.
/// Decoding rejects more than `MAX` items. Each item must take at least one byte.
pub(crate) struct List<L, const MAX: usize, Count = Varint>(PhantomData<(L, Count)>);

impl<T, L: Layout<T>, const MAX: usize, Count: Layout<u32>> Layout<Vec<T>> for List<L, MAX, Count> {
    fn put(out: &mut Vec<u8>, value: &Vec<T>) {
        put_count::<Count>(out, value.len());
        value.iter().for_each(|item| L::put(out, item));
    }

    fn get(reader: &mut Reader<'_>) -> Result<Vec<T>> {
        let count = Count::get(reader)?;
        let count = reader.checked_count(count.into(), MAX, 1)?;
        (0..count).map(|_| L::get(reader)).collect()
    }
}

impl<T: Clone, L: Layout<T>, const MAX: usize> Layout<Arc<[T]>> for List<L, MAX> {
    fn put(out: &mut Vec<u8>, value: &Arc<[T]>) {
        <Self as Layout<Vec<T>>>::put(out, &value.to_vec());
    }

    fn get(reader: &mut Reader<'_>) -> Result<Arc<[T]>> {
        <Self as Layout<Vec<T>>>::get(reader).map(Arc::from)
    }
}

/// The layout of a map: a [`List`] of keys in layout `K`, each followed by its value in layout `V`.
/// Decoding rejects keys that are not in ascending order.
pub(crate) struct Map<K, V, const MAX: usize, Count = Varint>(PhantomData<(K, V, Count)>);

impl<X: Ord, Y, K: Layout<X>, V: Layout<Y>, const MAX: usize, Count: Layout<u32>>
    Layout<BTreeMap<X, Y>> for Map<K, V, MAX, Count>
{
    fn put(out: &mut Vec<u8>, map: &BTreeMap<X, Y>) {
        put_count::<Count>(out, map.len());
        for (key, value) in map {
            K::put(out, key);
            V::put(out, value);
        }
    }

    fn get(reader: &mut Reader<'_>) -> Result<BTreeMap<X, Y>> {
        let pairs: Vec<(X, Y)> = List::<(K, V), MAX, Count>::get(reader)?;
        if !pairs.is_sorted_by(|one, next| one.0 < next.0) {
            return Err(Malformed::Disorder);
        }
        Ok(pairs.into_iter().collect())
    }
}

fn put_count<Count: Layout<u32>>(out: &mut Vec<u8>, count: usize) {
    Count::put(
        out,
        &u32::try_from(count).expect("all limits are far below 2^32"),
    );
}
