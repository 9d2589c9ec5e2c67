//! Tests of the gateway against real sidecars in this process.

mod access;
mod config;
mod contract;
mod harness;
mod listener;
mod services;

mod checks;
mod registrar;

mod locks;

mod console;

mod dns;

mod consul;

mod inspect;
