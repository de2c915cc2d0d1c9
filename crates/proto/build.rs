//! Compiles every file under `proto/` (at the top of the repository) with a compiler written in
//! Rust, so that no `protoc` has to be installed, and saves the descriptors for gRPC reflection.

#[path = "src/boxed.rs"]
mod boxed;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

use protox::prost::Message;

fn proto_files(dir: &Path, found: &mut Vec<PathBuf>) -> Result<(), Box<dyn Error>> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            proto_files(&path, found)?;
        } else if path.extension().is_some_and(|extension| extension == "proto") {
            found.push(path);
        }
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    // Read at run time: clones may share a target directory, and this script may have been built for another clone.
    let root = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?).join("../../proto");
    println!("cargo::rerun-if-changed={}", root.display());
    println!("cargo::rerun-if-changed=build.rs");
    let mut files = Vec::new();
    proto_files(&root, &mut files)?;
    files.sort();

    // The gRPC port serves a subset of etcd's API under the same package names, so the whole API is compiled apart.
    let (etcd, main): (Vec<_>, _) =
        files.into_iter().partition(|file| file.starts_with(root.join("etcd")));
    let out = PathBuf::from(env::var("OUT_DIR")?);
    compile(&main, &root, &out, tonic_prost_build::Config::new())?;
    let mut config = tonic_prost_build::Config::new();
    config.extern_path(".cribwork.namespaces", "crate::cribwork::namespaces");
    compile(&etcd, &root, &out.join("etcd"), config)
}

fn compile(
    files: &[PathBuf],
    root: &Path,
    out: &Path,
    mut config: tonic_prost_build::Config,
) -> Result<(), Box<dyn Error>> {
    let descriptors = protox::compile(files, [root])?;
    fs::create_dir_all(out)?;
    // The generated code keeps the released signature of `Snapshot`. The descriptors have the one that is served.
    let mut served = descriptors.clone();
    let services = served.file.iter_mut().flat_map(|file| &mut file.service);
    let methods = services.filter(|it| it.name() == "Maintenance").flat_map(|it| &mut it.method);
    for method in methods.filter(|it| it.name() == "Snapshot") {
        method.input_type = Some(".etcdserverpb.SnapshotRequest".to_owned());
        method.output_type = Some(".etcdserverpb.SnapshotResponse".to_owned());
        method.server_streaming = Some(true);
    }
    fs::write(out.join("descriptors.bin"), served.encode_to_vec())?;
    // Type names let the codec find a message's descriptor.
    config.enable_type_names();
    for file in &descriptors.file {
        for message in &file.message_type {
            for field in message.field.iter().filter(|field| boxed::is_boxed(field)) {
                config.boxed(format!(".{}.{}.{}", file.package(), message.name(), field.name()));
            }
        }
    }
    tonic_prost_build::configure()
        .out_dir(out)
        .bytes(".")
        .codec_path("crate::codec::BoundedCodec")
        .compile_fds_with_config(descriptors, config)?;
    Ok(())
}
