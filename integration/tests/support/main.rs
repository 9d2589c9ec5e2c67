//! Tests of the checkers and the harness that the other tests rely on.

mod history;
mod linearizable;
mod model;
mod order;
mod proxy;
