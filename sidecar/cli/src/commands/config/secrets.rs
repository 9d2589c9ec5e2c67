//! Masks likely secrets in tables and diffs, which often end up in the logs of a deployment pipeline.

use std::borrow::Cow;

use clap::Args;
use quorate_recipes::config::{MASK, mask};

/// A shorter secret is not searched for in other text, where it would match by chance.
const QUOTED_BYTES_MIN: usize = 4;

/// Whether to print secrets.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(super) struct Secrets {
    /// Print passwords and other likely secrets instead of masking them; `-o json` masks them only in `history`
    #[arg(long)]
    pub(super) show_secrets: bool,
}

impl Secrets {
    /// A stored value as it may be printed.
    pub(super) fn display<'a>(self, key: &str, value: &'a str) -> Cow<'a, str> {
        if self.show_secrets { value.into() } else { mask(key, value) }
    }

    /// Text from an application, which may quote the values of `settings`, as it may be printed.
    pub(super) fn display_quoting<'a>(self, text: &str, settings: impl Iterator<Item = (&'a str, &'a str)>) -> String {
        let quoted = settings.filter(|(_, value)| value.len() >= QUOTED_BYTES_MIN && text.contains(value));
        let secret = quoted.filter(|(key, value)| self.display(key, value) == MASK);
        self.display("", &secret.fold(text.to_owned(), |text, (_, value)| text.replace(value, MASK))).into_owned()
    }
}
