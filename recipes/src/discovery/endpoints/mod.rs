//! The call statistics of instances, and the pools that balancers pick from. A view owns them for all its balancers.

pub(super) mod pool;
pub(super) mod stats;
