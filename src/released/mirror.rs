//! Declares the public types of earlier releases as field-by-field copies of the private types that
//! the program now uses, with conversions in both directions.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::config::GroupId;
use crate::groups::StickId;

/// A public type of an earlier release. It converts to and from the private type that the program
/// now uses in its place.
pub(super) trait Mirror: Sized {
    type Private;

    fn private(self) -> Self::Private;

    /// Converts a private value to the public type. Returns `None` if the value contains an enum
    /// variant or option that the public type lacks.
    fn released(private: Self::Private) -> Option<Self>;
}

/// Converts a private value to its public type. Use this only for types that contain no enum,
/// because only then can [`Mirror::released`] not fail.
pub(super) fn released<T: Mirror>(private: T::Private) -> T {
    T::released(private).expect("only an enum can lack a variant")
}

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A `GroupId` in a public type corresponds to a `StickId` in the private type.
impl Mirror for GroupId {
    type Private = StickId;

    fn private(self) -> StickId {
        StickId::same_as(self)
    }

    fn released(private: StickId) -> Option<GroupId> {
        Some(private.as_number())
    }
}

impl<T: Mirror> Mirror for Option<T> {
    type Private = Option<T::Private>;

    fn private(self) -> Self::Private {
        self.map(T::private)
    }

    fn released(private: Self::Private) -> Option<Self> {
        private.map_or(Some(None), |it| T::released(it).map(Some))
    }
}

impl<T: Mirror> Mirror for Vec<T> {
    type Private = Vec<T::Private>;

    fn private(self) -> Self::Private {
        self.into_iter().map(T::private).collect()
    }

    fn released(private: Self::Private) -> Option<Self> {
        private.into_iter().map(T::released).collect()
    }
}

impl<A: Mirror, B: Mirror> Mirror for (A, B) {
    type Private = (A::Private, B::Private);

    fn private(self) -> Self::Private {
        (self.0.private(), self.1.private())
    }

    fn released((a, b): Self::Private) -> Option<Self> {
        Some((A::released(a)?, B::released(b)?))
    }
}

impl<K: Mirror<Private: Ord> + Ord, V: Mirror> Mirror for BTreeMap<K, V> {
    type Private = BTreeMap<K::Private, V::Private>;

    fn private(self) -> Self::Private {
        self.into_iter().map(Mirror::private).collect()
    }

    fn released(private: Self::Private) -> Option<Self> {
        private.into_iter().map(Mirror::released).collect()
    }
}

impl<T: Mirror<Private: Clone> + Clone> Mirror for Arc<T> {
    type Private = Arc<T::Private>;

    fn private(self) -> Self::Private {
        Arc::new(Arc::unwrap_or_clone(self).private())
    }

    fn released(private: Self::Private) -> Option<Self> {
        T::released(Arc::unwrap_or_clone(private)).map(Arc::new)
    }
}

/// Implements `Mirror` without any conversion, for public types that the program still uses
/// unchanged.
macro_rules! unchanged {
    ($($type:ty),+ $(,)?) => {$(
        impl $crate::released::mirror::Mirror for $type {
            type Private = $type;

            fn private(self) -> $type {
                self
            }

            fn released(private: $type) -> Option<$type> {
                Some(private)
            }
        }
    )+};
}
pub(super) use unchanged;

unchanged!(
    bool,
    u32,
    u64,
    String,
    std::net::IpAddr,
    std::time::Duration
);

/// Declares a public struct or enum that mirrors a private one, and implements `Mirror` for it.
/// Write `pub struct Released = Private { … }`, or the same with `enum`.
///
/// - The single field of a tuple variant needs a name: `Passed(index: Index)`.
/// - `+ field,` at the end of a struct names a field that only the private struct has.
/// - `; not flag` names a field that only the private variant has. The variant converts to the
///   public type only if that field has its default value.
/// - `, after method` calls `method` on the private value to simplify it before the conversion.
macro_rules! mirror {
    ($(#[$attribute:meta])* pub struct $name:ident = $private:ty { $($field:ident: $type:ty,)+ $(+ $new:ident,)* }) => { $(#[$attribute])* pub struct $name {
            $(pub $field: $type,)+
        }

        impl Mirror for $name {
            type Private = $private;

            fn private(self) -> $private {
                type Private = $private;
                Private { $($field: Mirror::private(self.$field),)+ $($new: Default::default(),)* }
            }

            fn released(private: $private) -> Option<$name> {
                Some($name { $($field: Mirror::released(private.$field)?,)+ })
            }
        }
    };
    (
        $(#[$attribute:meta])*
        pub enum $name:ident = $private:ty $(, after $first:ident)? {
            $($variant:ident $(($value:ident: $value_type:ty))? $({ $($field:ident: $type:ty),+ $(; not $flag:ident)* })?,)+
        }
    ) => {
        $(#[$attribute])*
        pub enum $name {
            $($variant $(($value_type))? $({ $($field: $type),+ })?,)+
        }

        impl Mirror for $name {
            type Private = $private;

            fn private(self) -> $private {
                type Private = $private;
                match self {
                    $($name::$variant $(($value))? $({ $($field),+ })? => Private::$variant
                        $((Mirror::private($value)))? $({ $($field: Mirror::private($field),)+ $($flag: Default::default(),)* })?,)+
                }
            }

            fn released(private: $private) -> Option<$name> {
                type Private = $private;
                match private$(.$first())? {
                    $(Private::$variant $(($value))? $({ $($field,)+ $($flag,)* .. })?
                        if true $($(&& $crate::released::mirror::is_default(&$flag))*)? => Some($name::$variant
                        $((Mirror::released($value)?))? $({ $($field: Mirror::released($field)?),+ })?),)+
                    _ => None,
                }
            }
        }
    };
}
pub(super) use mirror;
