//! Tests of the recipes against real members.

mod app;
mod calls;
mod certificates;
mod config;
mod discovery;
mod fork;
mod full;
mod jobs;
mod locks;
mod logs;
mod metrics;
mod permissions;
mod recovery;
mod recreated;
mod tasks;
mod threads;
