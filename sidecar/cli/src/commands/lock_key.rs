//! The `--key` option of the commands that name a lock.

use clap::Args;
use quorate_recipes::lock::node_name;

use crate::output;

#[derive(Args, Debug)]
pub(super) struct LockKey {
    /// Use the lock of this key below the path, as `Locks::run` and the Python and Node.js libraries do
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    key: Option<String>,
}

impl LockKey {
    /// Appends the escaped key to the name or path of a lock. Without a key, warns if that seems to end in an unescaped one.
    pub(super) fn resolve(&self, name: &str) -> String {
        if let Some(key) = &self.key {
            return format!("{}/{}", name.trim_end_matches('/'), node_name(key));
        }
        if let Some((root, last)) = name.rsplit_once('/')
            && !matches!(root, "" | "/locks")
            && last.split('%').any(|part| !part.is_empty() && node_name(part) != part)
        {
            output::message(format_args!(
                "warning: this path is not the lock of the key {last:?}, which services escape; for that lock, pass \
                 {root:?} --key {last:?}"
            ));
        }
        name.to_owned()
    }
}
