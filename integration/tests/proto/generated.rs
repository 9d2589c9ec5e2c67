//! Checks that the generated code in `proto/src/generated` and `examples/shop` matches the `.proto` files. It is checked in
//! so that users need to build neither the parser nor the generator.
//!
//! After changing a `.proto` file, run `QUORATE_GENERATE=1 cargo test --workspace --test proto`.

use std::{env, fs, path::Path};

use prost::Message;

const PUBLIC: [&str; 3] = ["quorate/v1/tree.proto", "quorate/v1/session.proto", "quorate/v1/admin.proto"];
const PEER: [&str; 3] = ["quorate/peer/v1/command.proto", "quorate/peer/v1/peer.proto", "quorate/peer/v1/feed.proto"];
const FILES: [&str; 3] = ["quorate.v1.rs", "quorate.peer.v1.rs", "quorate.v1.bin"];
const SHOP: [&str; 1] = ["stock.v1.rs"];

#[test]
fn generated_code_matches_the_proto_files() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto");
    check(&root.join("src/generated"), &FILES, |into| generate(&root.join("proto"), into));
    let shop = root.join("../examples/shop");
    check(&shop, &SHOP, |into| {
        tonic_prost_build::configure()
            .emit_rerun_if_changed(false)
            .out_dir(into)
            .compile_fds(protox::compile(["stock.proto"], [&shop]).unwrap())
            .unwrap()
    });
}

fn check(recorded: &Path, files: &[&str], generate: impl Fn(&Path)) {
    if env::var_os("QUORATE_GENERATE").is_some() {
        generate(recorded);
    }
    let fresh = tempfile::tempdir().unwrap();

    generate(fresh.path());

    for file in files {
        assert!(
            fs::read(recorded.join(file)).unwrap() == fs::read(fresh.path().join(file)).unwrap(),
            "{file} is not what the .proto files give: QUORATE_GENERATE=1 cargo test --workspace --test proto"
        );
    }
}

fn generate(from: &Path, into: &Path) {
    let mut compiler = protox::Compiler::new([from]).unwrap();
    compiler.include_source_info(true).include_imports(true).open_files(PUBLIC).unwrap();
    // gRPC reflection serves this descriptor set to clients, so it excludes the peer protocol.
    fs::write(into.join("quorate.v1.bin"), compiler.file_descriptor_set().encode_to_vec()).unwrap();
    compiler.open_files(PEER).unwrap();
    tonic_prost_build::configure()
        .bytes(".")
        .skip_debug([".quorate.v1.SessionKey", ".quorate.v1.AuthRequest", ".quorate.v1.IssueTokenReply"])
        .emit_rerun_if_changed(false)
        .out_dir(into)
        .compile_fds(compiler.file_descriptor_set())
        .unwrap();
}
