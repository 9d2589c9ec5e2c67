//! Binds keys and string values to typed values through serde.
//!
//! Every value is a string that is converted to the requested type: a number, boolean, duration, list, map, struct or
//! enum. Fields and variants are matched by relaxed names. A type that does not declare what it expects
//! (`#[serde(flatten)]`, untagged enums) receives strings.
//!
//! Serde reveals a type only when its value is deserialized, which is too late for two decisions. A map of scalars or
//! lists takes the whole rest of a key, so `level.org.acme` is `org.acme` in the map `level`. An empty value counts as
//! not set unless its type accepts it. In both cases the failed attempt records a hint, and binding starts again.
//! Likewise, an environment variable that only shares a part of its name with a setting counts as not set.

mod branch;
mod deserializer;
mod error;

use std::cell::RefCell;

use serde::de::DeserializeOwned;

use self::branch::Branch;
use super::{BindError, ConfigSnapshot};

impl ConfigSnapshot {
    /// Returns the value of a key. Use an `Option` for a key that may be missing.
    ///
    /// # Errors
    /// Returns an error if the key is not set or its value cannot be converted to `T`.
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Result<T, BindError> {
        self.bind(key)
    }

    /// Binds the settings below `prefix` to a struct, map or list. An empty prefix selects all settings.
    ///
    /// # Errors
    /// Returns an error that names the key if a required value is missing or cannot be converted.
    pub fn bind<T: DeserializeOwned>(&self, prefix: &str) -> Result<T, BindError> {
        let snapshot = self.with_variables_at(prefix);
        let hints = RefCell::default();
        let branch = Branch::new(&snapshot, self.locate(prefix), prefix, &hints);
        loop {
            let known = branch.hints.borrow().len();
            let bound = T::deserialize(branch.clone()).map_err(|error| error.at(&branch));
            // Bind again even after a success, because the type may have swallowed the error that led to a hint.
            let shape = std::mem::take(&mut branch.hints.borrow_mut().shape);
            if branch.hints.borrow().len() == known {
                self.record_binding::<T>(prefix, shape);
                return bound;
            }
        }
    }
}

#[cfg(test)]
mod tests;
