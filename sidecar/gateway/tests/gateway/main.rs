//! Tests of the gateway against real sidecars in this process.

mod access;
mod config;
mod contract;
mod harness;
mod listener;
mod services;

// registrar

// holds

// console

// dns

// consul

// inspect
