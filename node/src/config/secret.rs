//! Passwords and tokens.

use std::{convert::Infallible, str::FromStr};

use serde::Deserialize;

/// A password or token that `Debug` does not show.
#[derive(Clone, PartialEq, Eq, Deserialize, derive_more::Debug)]
#[serde(transparent)]
#[debug("<secret>")]
pub struct Secret(String);

impl Secret {
    pub fn reveal(self) -> String {
        self.0
    }
}

impl FromStr for Secret {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(Self(text.to_owned()))
    }
}
