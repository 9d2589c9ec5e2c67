//! Tests of the test kit, and of the rules that make every test in the workspace run.

mod tiers;
mod wait;
