//! Converts model values back to TOML values.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use toml::Value;

use crate::model::{ByteSize, Certificate, ClientRate, Endpoint, LogTo, SecretSource, Template};

/// The value of `sticky` for entries that never expire.
pub(crate) const FOREVER: &str = "forever";

/// A type that can be printed as the value of a key.
pub(crate) trait Show {
    /// The TOML value, or `None` if the key is omitted.
    fn show(&self) -> Option<Value>;
}

/// An enum whose variants are written as keywords.
pub(crate) trait Words: Copy + PartialEq + 'static {
    /// The keywords and their variants. Error messages use the first as their example.
    const WORDS: &'static [(&'static str, Self)];

    /// The keyword of a variant; empty if no file can express it.
    fn word(self) -> &'static str {
        Self::WORDS.iter().find(|(_, meaning)| *meaning == self).map_or("", |(word, _)| word)
    }
}

/// Implements [`Words`]: `words! { TYPE: "keyword" = VARIANT, ...; }`.
macro_rules! words {
    ($($type:ty: $($word:literal = $value:expr),+;)+) => {
        $(impl $crate::keys::Words for $type {
            const WORDS: &'static [(&'static str, Self)] = &[$(($word, $value)),+];
        })+
    };
}
pub(super) use words;

impl<T: Words> Show for T {
    fn show(&self) -> Option<Value> {
        Some(self.word()).filter(|word| !word.is_empty()).map(Value::from)
    }
}

impl<T: Show> Show for Option<T> {
    fn show(&self) -> Option<Value> {
        self.as_ref().and_then(Show::show)
    }
}

impl<T: Show> Show for Vec<T> {
    fn show(&self) -> Option<Value> {
        (!self.is_empty()).then(|| Value::Array(self.iter().filter_map(Show::show).collect()))
    }
}

impl<K: Display, T: Show> Show for BTreeMap<K, T> {
    fn show(&self) -> Option<Value> {
        let entries = self.iter().filter_map(|(key, value)| Some((key.to_string(), value.show()?)));
        (!self.is_empty()).then(|| Value::Table(entries.collect()))
    }
}

impl Show for Duration {
    fn show(&self) -> Option<Value> {
        let text = if *self == Self::MAX {
            FOREVER.to_owned()
        } else {
            humantime::format_duration(*self).to_string()
        };
        Some(text.into())
    }
}

impl Show for PathBuf {
    fn show(&self) -> Option<Value> {
        Some(self.display().to_string().into())
    }
}

macro_rules! show_as_value {
    ($($type:ty),+) => { $(impl Show for $type {
        fn show(&self) -> Option<Value> {
            Some(Value::from(*self))
        }
    })+ };
}
show_as_value!(bool, u8, u32, i32);

impl Show for u64 {
    fn show(&self) -> Option<Value> {
        i64::try_from(*self).ok().map(Value::from)
    }
}

impl Show for u16 {
    fn show(&self) -> Option<Value> {
        Some(i64::from(*self).into())
    }
}

macro_rules! show_as_text {
    ($($type:ty),+) => { $(impl Show for $type {
        fn show(&self) -> Option<Value> {
            Some(self.to_string()).filter(|text| !text.is_empty()).map(Value::from)
        }
    })+ };
}
show_as_text!(
    String,
    IpAddr,
    IpNet,
    SocketAddr,
    Endpoint,
    ClientRate,
    Certificate,
    SecretSource,
    LogTo,
    ByteSize,
    Template
);

impl Show for Ipv4Addr {
    fn show(&self) -> Option<Value> {
        (!self.is_unspecified()).then(|| self.to_string().into())
    }
}
