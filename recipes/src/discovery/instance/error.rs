//! The reasons why an instance is invalid.

/// Why an instance cannot be registered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InstanceError {
    /// The id, or a part of the service name, is empty, or the id has a slash.
    #[error("cannot use {value:?} as the {what} of an instance: {}", name_fault(.what, .value))]
    Name {
        /// Which of the two is wrong.
        what: &'static str,
        /// The value given.
        value: String,
    },
    /// The instance has no address.
    #[error(
        "cannot use an instance without an address; set one with InstanceBuilder::address or InstanceBuilder::listener"
    )]
    NoAddress,
    /// The address is a wildcard such as `0.0.0.0`, which callers cannot connect to. [`listener`](super::InstanceBuilder::listener)
    /// finds a connectable address in most environments.
    #[error(
        "cannot use the wildcard address {address} for an instance; set a connectable address, or use \
         InstanceBuilder::listener with no wildcard in QUORATE_ADVERTISE or POD_IP"
    )]
    Unspecified {
        /// The address given.
        address: String,
    },
    /// The address is neither an IP address nor a host name that is allowed in a URI.
    #[error("cannot use {address:?} as the address of an instance: {reason}")]
    #[non_exhaustive]
    Address {
        /// The address given.
        address: String,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// The service listens on all addresses, and the machine has none, or several and no route that selects one.
    #[error("cannot determine the address to register (found: {found}); set QUORATE_ADVERTISE or POD_IP")]
    #[non_exhaustive]
    Unclear {
        /// The possible addresses, with their network interfaces.
        found: String,
    },
    /// The local address of the listener could not be read.
    #[error(
        "failed to read the local address of the listener: {message}; use InstanceBuilder::address and \
         InstanceBuilder::port instead of InstanceBuilder::listener"
    )]
    #[non_exhaustive]
    Listener {
        /// The error of the operating system.
        message: String,
    },
    /// The instance has no port, which would make Java clients fail.
    #[error(
        "cannot register an instance without a port; set a nonzero port with InstanceBuilder::port or \
         InstanceBuilder::tls_port"
    )]
    NoPort,
    /// The tag is empty.
    #[error("cannot add the tag {tag:?}: it is empty; remove it")]
    Tag {
        /// The tag given.
        tag: String,
    },
    /// The payload of this registry cannot hold metadata.
    #[error(
        "cannot set the metadata key {key}: the registry's payload format has no metadata; use PayloadProfile::Spring"
    )]
    NoMetadata {
        /// The metadata key given.
        key: String,
    },
    /// An update would change the name or the id. Both are part of the node's path, so they cannot change.
    #[error(
        "cannot change the service name or id of a registered instance; deregister it, and register a new instance"
    )]
    Renamed,
}

fn name_fault(what: &str, value: &str) -> &'static str {
    match (what, value) {
        (_, "") => "it is empty; use a name such as `orders`",
        ("id", _) => "it contains a slash; remove the slash",
        _ => "it has an empty path segment; remove the extra slash",
    }
}
