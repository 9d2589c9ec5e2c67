# Shortcuts; each is one command that works without `just` too.

# What a change must pass before it is sent.
verify:
    .ci/run

# `verify` without the steps that the changes since a revision cannot affect.
affected REV="origin/main":
    .ci/affected {{quote(REV)}}

# Everything, the slow suites included.
verify-slow:
    CI_SLOW=1 .ci/run

# The quick half of `verify`: formatting, lints and the first tier of tests.
quick:
    cargo fmt --all --check
    .ci/lints
    cargo test --workspace --tests

# The server and the command line, with the features of the test build.
build:
    cargo build --workspace --bin quorate --example tour

# The tests of one target whose names match, such as `just test recipes try_lock`.
test TARGET *ARGS:
    cargo test --workspace --test {{TARGET}} -- {{ARGS}}

# The unit tests whose names match.
unit *ARGS:
    cargo test --workspace --lib -- {{ARGS}}

# The second tier of tests, with third-party programs.
integration:
    .ci/integration

# Three members in one process, on loopback, with data that goes away.
dev *ARGS: build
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
