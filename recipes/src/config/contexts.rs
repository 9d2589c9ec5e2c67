//! The nodes that an application's settings are read from, and their precedence.

use super::ConfigError;
use crate::paths::join;

/// The order in which contexts override each other. Spring uses one of two orders, depending on how the application
/// loads its settings. The examples are for the application `orders` with the profile `prod`, highest precedence first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Precedence {
    /// `orders,prod`, `orders`, `application,prod`, `application`: a setting of the application wins over one shared by
    /// all. Programs with a `bootstrap.properties` or `bootstrap.yml` use this order.
    #[default]
    Bootstrap,
    /// `orders,prod`, `application,prod`, `orders`, `application`: a setting of a profile wins over one without a
    /// profile. Programs whose `application.properties` or `application.yml` has `spring.config.import=zookeeper:` use
    /// this order. If no profile is active, they read the profile `default`.
    ConfigImport,
}

/// The profile that [`Precedence::ConfigImport`] reads when none is active.
pub(super) const NO_PROFILE: &str = "default";

/// Checks that a name from a user is one profile, which a comma-separated list of active profiles can contain.
///
/// # Errors
/// Returns an error if the name is empty, is a list or an expression, or has surrounding whitespace.
pub fn check_profile(name: &str) -> Result<(), ConfigError> {
    if name.is_empty() || name.trim() != name || name.contains([',', '!', '&', '|', '(', ')']) {
        return Err(ConfigError::ProfileName { profile: name.to_owned() });
    }
    Ok(())
}

/// Follows the path of the settings' root. The server's state machine knows it too.
pub(super) const HISTORY_SUFFIX: &str = ".quorate-history";

/// Whether a node with this name is the [`root`] of a history.
pub(super) fn is_history_root(name: &str) -> bool {
    name.ends_with(HISTORY_SUFFIX)
}

/// How contexts are named; the defaults are Spring Cloud Zookeeper Config's.
#[derive(Debug, Clone)]
pub(super) struct Contexts {
    pub(super) root: String,
    pub(super) default_context: String,
    pub(super) separator: String,
    pub(super) application: String,
    pub(super) profiles: Vec<String>,
    pub(super) precedence: Precedence,
}

impl Default for Contexts {
    fn default() -> Self {
        Self {
            root: "/config".into(),
            default_context: "application".into(),
            separator: ",".into(),
            application: "application".into(),
            profiles: Vec::new(),
            precedence: Precedence::default(),
        }
    }
}

impl Contexts {
    /// The context paths, highest precedence first. A later profile overrides an earlier one.
    pub(super) fn paths(&self) -> Vec<String> {
        let mut names = vec![&*self.application];
        if self.default_context != self.application {
            names.push(&self.default_context);
        }
        let profiles = self.profiles.iter().rev().map(String::as_str);
        match self.precedence {
            Precedence::Bootstrap => {
                let profiles: Vec<_> = profiles.map(Some).chain([None]).collect();
                let of = |name| profiles.iter().map(move |profile| self.path(name, *profile));
                names.into_iter().flat_map(of).collect()
            }
            Precedence::ConfigImport => {
                let none = self.profiles.is_empty().then_some(NO_PROFILE);
                let profiles: Vec<_> = profiles.chain(none).collect();
                let of = |name| profiles.iter().map(move |profile| self.path(name, Some(profile)));
                let plain = names.iter().map(|name| self.path(name, None));
                names.iter().copied().flat_map(of).chain(plain).collect()
            }
        }
    }

    pub(super) fn path(&self, name: &str, profile: Option<&str>) -> String {
        match profile {
            Some(profile) => join(&self.root, &format!("{name}{}{profile}", self.separator)),
            None => join(&self.root, name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The order of Spring Boot 3.5 with Spring Cloud 2025.0, which `integration/tests/interop/spring.rs` verifies.
    #[test]
    fn the_context_with_the_highest_precedence_comes_first() {
        let check = |precedence, profiles: &[&str], expected: &[&str]| {
            let profiles = profiles.iter().map(|profile| (*profile).to_owned()).collect();
            let contexts = Contexts { application: "orders".into(), profiles, precedence, ..Contexts::default() };
            let expected: Vec<_> = expected.iter().map(|name| format!("/config/{name}")).collect();
            assert_eq!(contexts.paths(), expected, "{precedence:?}");
        };

        check(
            Precedence::Bootstrap,
            &["a", "b"],
            &["orders,b", "orders,a", "orders", "application,b", "application,a", "application"],
        );
        check(Precedence::Bootstrap, &[], &["orders", "application"]);
        check(
            Precedence::ConfigImport,
            &["a", "b"],
            &["orders,b", "orders,a", "application,b", "application,a", "orders", "application"],
        );
        check(Precedence::ConfigImport, &[], &["orders,default", "application,default", "orders", "application"]);
    }

    #[test]
    fn default_application_context_is_listed_once() {
        assert_eq!(Contexts::default().paths(), ["/config/application"]);
    }
}
