//! Generates the messages of file operations. `boss-messages` has them too, but would add gRPC and
//! the whole API to the agent of every VM.

use std::error::Error;

const SHARED_MESSAGES: [&str; 4] = ["CallEnd", "ContainerRef", "CopyEnd", "SandboxFailure"];

fn main() -> Result<(), Box<dyn Error>> {
    let mut descriptors = protox::compile(["boss/v1/files.proto"], ["../../proto/proto"])?;
    descriptors.file.retain(|file| file.package() == "boss.v1");
    for file in &mut descriptors.file {
        println!("cargo::rerun-if-changed=../../proto/proto/{}", file.name());
        // Comments are located by the index of their message.
        file.source_code_info = None;
        file.message_type.retain(|message| {
            message.name().starts_with("File") || SHARED_MESSAGES.contains(&message.name())
        });
    }
    Ok(tonic_prost_build::Config::new().btree_map(["."]).compile_fds(descriptors)?)
}
