//! Converts between the JSON of callers ([`capstan_types`]) and the stored types.
//!
//! Both sides have types for an LRP, a task and an action. Their fields have the same names, but another
//! order and other types of strings and numbers. So [`both_ways`] takes only the names. Each use of it stands
//! below the stored type.

use std::{collections::BTreeMap, sync::Arc};

use crate::secrets::SecretName;

/// Converts between the JSON type and the stored type of an LRP, a task or an action.
pub(crate) trait Convert<To> {
    fn convert(&self) -> To;
}

/// Implements [`Convert`] in both directions. The value after `..` fills the fields that the stored type does
/// not have. A field after `+` is a struct whose own fields are beside the others in JSON. One after `-` comes
/// from another wire type.
macro_rules! both_ways {
    ($($stored:ident = $sent:ident { $($field:ident),* $(; + $flat:ident)? $(; - $unsent:ident)? $(; ..$rest:expr)? })*) => {$(
        impl Convert<$stored> for capstan_types::$sent {
            fn convert(&self) -> $stored {
                $stored { $($field: self.$field.convert(),)* $($flat: self.convert())? $($unsent: Default::default())? }
            }
        }

        impl Convert<capstan_types::$sent> for $stored {
            fn convert(&self) -> capstan_types::$sent {
                capstan_types::$sent { $($field: self.$field.convert(),)* $(..self.$flat.convert())? $(..$rest)? }
            }
        }
    )*};
}
pub(crate) use both_ways;

impl Convert<Arc<str>> for String {
    fn convert(&self) -> Arc<str> {
        self.as_str().into()
    }
}

impl Convert<String> for Arc<str> {
    fn convert(&self) -> String {
        self.to_string()
    }
}

/// Validation refuses an invalid name, so a map without it is never stored.
impl Convert<BTreeMap<Arc<str>, SecretName>> for BTreeMap<String, String> {
    fn convert(&self) -> BTreeMap<Arc<str>, SecretName> {
        self.iter().filter_map(|(key, name)| Some((key.as_str().into(), name.parse().ok()?))).collect()
    }
}

impl Convert<BTreeMap<String, String>> for BTreeMap<Arc<str>, SecretName> {
    fn convert(&self) -> BTreeMap<String, String> {
        self.iter().map(|(key, name)| (key.to_string(), name.to_string())).collect()
    }
}

impl Convert<Self> for BTreeMap<String, String> {
    fn convert(&self) -> Self {
        self.clone()
    }
}

impl<A: Convert<B>, B> Convert<Vec<B>> for Vec<A> {
    fn convert(&self) -> Vec<B> {
        self.iter().map(A::convert).collect()
    }
}

impl<A: Convert<B>, B> Convert<Option<B>> for Option<A> {
    fn convert(&self) -> Option<B> {
        self.as_ref().map(A::convert)
    }
}

impl<A: Convert<B>, B> Convert<Box<B>> for Box<A> {
    fn convert(&self) -> Box<B> {
        Box::new(A::convert(self))
    }
}

macro_rules! unchanged {
    ($($plain:ty),*) => {$(
        impl Convert<$plain> for $plain {
            fn convert(&self) -> $plain {
                *self
            }
        }
    )*};
}
unchanged!(bool, u16, i32, u32, i64, u64);

/// Callers may send more than 32 bits. Validation refuses such a number, so the 0 made from it here is never
/// stored.
macro_rules! narrowed {
    ($($wide:ty),*) => {$(
        impl Convert<u32> for $wide {
            fn convert(&self) -> u32 {
                u32::try_from(*self).unwrap_or_default()
            }
        }

        impl Convert<$wide> for u32 {
            fn convert(&self) -> $wide {
                (*self).into()
            }
        }
    )*};
}
narrowed!(i64, u64);
