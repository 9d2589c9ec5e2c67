# Shortcuts; each is one command that works without `just` too.

# What a change must pass before it is sent.
verify:
    .ci/run

# Everything, the slow suites included.
verify-slow:
    CI_SLOW=1 .ci/run

# The quick half of `verify`: formatting, lints and the first tier of tests.
quick:
    cargo fmt --all --check
    .ci/lints
    cargo test --workspace --tests

# The second tier of tests, with third-party programs.
integration:
    .ci/integration

# Three members in one process, on loopback, with data that goes away.
dev *ARGS:
    cargo build --workspace --bin quorate --example tour
    target/debug/quorate dev {{ARGS}}

# The main job from end to end.
tour:
    cargo run --example tour

# The documentation of the crates, opened.
doc:
    cargo doc --workspace --no-deps --open

# The micro benches, next to what they were when last recorded; `just micro --record` records them.
micro *ARGS:
    .ci/micro {{ARGS}}
