//! Generates Rust code and JSON mappings from the .proto files, without needing protoc.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    error::Error,
    fmt::Write,
    fs,
    path::PathBuf,
};

use prost::Message;
use tonic_prost_build::FileDescriptorSet as Descriptors;

const FILES: &[&str] = &[
    "boss/v1/registry.proto",
    "boss/v1/cluster.proto",
    "boss/v1/auth.proto",
    "boss/v1/certificate.proto",
    "boss/v1/tokens.proto",
    "boss/v1/node_session.proto",
    "boss/v1/network_rules.proto",
    "boss/v1/commands.proto",
    "boss/v1/files.proto",
    "boss/v1/history.proto",
    "boss/v1/images.proto",
    "boss/v1/snapshot.proto",
    "boss/v1/storage_snapshot.proto",
    "boss/v1/builds.proto",
    "boss/v1/volumes.proto",
    "boss/v1/placement.proto",
    "boss/v1/pool_claims.proto",
    "boss/v1/profiles.proto",
    "boss/v1/sandboxes.proto",
    "boss/raft/v1/command.proto",
    "boss/raft/v1/peer.proto",
    "boss/peer/v1/forward.proto",
];

/// Messages that contain secrets. They get no derived `Debug`; `redacted.rs` implements one that
/// hides the values.
const SECRET_MESSAGES: &[&str] = &[
    "boss.v1.Secret",
    "boss.v1.CreateTokenResponse",
    "boss.v1.ExchangeTokenRequest",
    "boss.v1.ReviewTokenRequest",
    "boss.v1.CreateJoinTokenResponse",
    "boss.v1.JoinTokenContents",
    "boss.v1.JoinRequest",
    "boss.v1.JoinNodeRequest",
    "boss.v1.PatchRequest",
    "boss.v1.KubernetesPatch",
    "boss.v1.ApplyRequest",
    "boss.v1.OpenStream",
    "boss.v1.StreamAnswer",
    "boss.v1.PullImageRequest",
    "boss.v1.PushSnapshotRequest",
    "boss.v1.StartBuildRequest",
    "boss.v1.BaseImageCall",
    "boss.v1.StorageKey",
    "boss.v1.PeerGrant",
    "boss.v1.PrepareImageRequest",
    "boss.peer.v1.Credential",
    "boss.peer.v1.ForwardedOutcome",
    "boss.peer.v1.ForwardedWrite",
    "boss.peer.v1.NumberedWrite",
];

/// Field names that denote a secret in any message.
const SECRET_FIELDS: &[&str] = &["docker_config", "id_token", "secret", "token"];

/// Messages that have a JSON form although no RPC returns them.
const JSON_ROOTS: &[&str] = &["CanIRequest", "ErrorInfo", "Object", "TxnRequest"];

/// Services that only agents call, and whose messages they do not store as JSON.
const NODE_SERVICES: &[&str] = &["Blobs", "NodeSessions", "StorageBlobs"];

/// The registry methods whose responses are built from stored bytes, and their response types.
const ENCODED_RESPONSES: &[(&str, &str)] = &[
    ("Create", "WriteResponse"),
    ("Update", "WriteResponse"),
    ("UpdateStatus", "WriteResponse"),
    ("Patch", "WriteResponse"),
    ("Apply", "WriteResponse"),
    ("Delete", "DeleteResponse"),
    ("Get", "GetResponse"),
    ("List", "ListResponse"),
    ("Watch", "WatchResponse"),
];

/// The methods in `ENCODED_RESPONSES` whose request carries an object, which only the leader needs
/// to decode.
const ENCODED_REQUESTS: &[&str] = &["Create", "Update", "UpdateStatus"];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=../proto");
    let descriptors = protox::compile(FILES, ["../proto"])?;
    check_secrets_are_hidden(&descriptors)?;
    let encoded = descriptors.encode_to_vec();
    fs::write(PathBuf::from(env::var("OUT_DIR")?).join("descriptors.bin"), &encoded)?;
    let table = message_descriptors(&descriptors)?;
    fs::write(PathBuf::from(env::var("OUT_DIR")?).join("message_descriptors.rs"), table)?;
    tonic_prost_build::configure()
        .bytes(".")
        // Ordered maps make the encoding of an object deterministic, which state hashes depend on.
        .btree_map(".")
        .compile_well_known_types(true)
        // Without boxing, every object would be as large as the largest kind.
        .boxed(".boss.v1.Object")
        .skip_debug(SECRET_MESSAGES)
        .extern_path(".google.protobuf", "::pbjson_types")
        .compile_fds(descriptors.clone())?;
    let encoded_dir = PathBuf::from(env::var("OUT_DIR")?).join("encoded");
    fs::create_dir_all(&encoded_dir)?;
    // Generate the registry service again, with messages that hold objects as bytes. The wire
    // format is the same.
    tonic_prost_build::configure()
        .build_client(false)
        .out_dir(encoded_dir)
        .codec_path("crate::encoded::Codec")
        .extern_path(".boss.v1", "crate::v1")
        .extern_path(".boss.encoded.v1", "crate::encoded")
        .compile_fds(with_encoded_objects(descriptors.clone())?)?;
    pbjson_build::Builder::new()
        .register_descriptors(&encoded)?
        .btree_map(["."])
        .build(&json_types(&descriptors))?;
    Ok(())
}

/// Returns the Rust expression for `MESSAGE_DESCRIPTORS`.
fn message_descriptors(descriptors: &Descriptors) -> Result<String, Box<dyn Error>> {
    let mut encoded = BTreeMap::new();
    for file in descriptors.file.iter().filter(|file| file.package() == "boss.v1") {
        let mut single = file.clone();
        single.dependency.clear();
        single.enum_type.clear();
        single.service.clear();
        for (index, message) in (0..).zip(&file.message_type) {
            single.message_type = vec![message.clone()];
            let locations = &mut single.source_code_info.get_or_insert_default().location;
            locations.clear();
            for location in file.source_code_info.iter().flat_map(|info| &info.location) {
                // In descriptor.proto, 4 is the field number of a file's messages.
                if let Some(comment) = &location.leading_comments
                    && location.path.starts_with(&[4, index])
                {
                    let mut location = location.clone();
                    location.path[1] = 0;
                    location.leading_comments =
                        Some(comment.split_whitespace().collect::<Vec<_>>().join(" "));
                    locations.push(location);
                }
            }
            encoded.insert(message.name(), single.encode_to_vec());
        }
    }
    let mut rows = String::new();
    for (name, bytes) in encoded {
        writeln!(rows, "({name:?}, b\"{}\"),", bytes.escape_ascii())?;
    }
    Ok(format!("&[{rows}]"))
}

/// The types that get a JSON form: objects, the responses that clients receive, and the types of
/// their fields. The generated code is large, and every other crate waits for it to compile.
fn json_types(descriptors: &Descriptors) -> Vec<String> {
    let files = || descriptors.file.iter().filter(|file| file.package() == "boss.v1");
    let messages: BTreeMap<_, _> = files()
        .flat_map(|file| &file.message_type)
        .map(|message| (format!(".boss.v1.{}", message.name()), message))
        .collect();
    let responses = files()
        .flat_map(|file| &file.service)
        .filter(|service| !NODE_SERVICES.contains(&service.name()))
        .flat_map(|service| &service.method)
        .map(|method| method.output_type().to_owned());
    let mut pending: Vec<_> =
        JSON_ROOTS.iter().map(|name| format!(".boss.v1.{name}")).chain(responses).collect();
    let mut types = BTreeSet::new();
    while let Some(name) = pending.pop() {
        if name.starts_with(".boss.v1.")
            && types.insert(name.clone())
            && let Some(message) = messages.get(&name)
        {
            let nested = message.nested_type.iter().flat_map(|nested| &nested.field);
            pending
                .extend(message.field.iter().chain(nested).map(|field| field.type_name().into()));
        }
    }
    types.into_iter().collect()
}

/// Fails the build if a message has a secret field and a derived `Debug`, which would leak the
/// secret into logs.
fn check_secrets_are_hidden(descriptors: &Descriptors) -> Result<(), Box<dyn Error>> {
    for file in &descriptors.file {
        for message in &file.message_type {
            let name = format!("{}.{}", file.package(), message.name());
            // Only scalar fields have no type name. A nested message is checked on its own.
            let is_secret =
                |name: &str, type_name: &str| type_name.is_empty() && SECRET_FIELDS.contains(&name);
            let secret_field =
                message.field.iter().find(|field| is_secret(field.name(), field.type_name()));
            if let Some(field) = secret_field.filter(|_| !SECRET_MESSAGES.contains(&name.as_str()))
            {
                let advice =
                    "add the message to SECRET_MESSAGES and implement Debug for it in redacted.rs";
                return Err(format!("logs would show {name}.{}: {advice}", field.name()).into());
            }
        }
    }
    Ok(())
}

/// Returns only the registry service, with the messages of `boss_proto::encoded` in place of the
/// public ones.
fn with_encoded_objects(mut descriptors: Descriptors) -> Result<Descriptors, Box<dyn Error>> {
    descriptors.file.retain(|file| file.service.iter().any(|service| service.name() == "Registry"));
    for file in &mut descriptors.file {
        file.message_type.clear();
        file.enum_type.clear();
        file.dependency.clear();
        file.source_code_info = None;
        for (method, response) in ENCODED_RESPONSES {
            let mut methods = file.service.iter_mut().flat_map(|service| &mut service.method);
            let descriptor = methods
                .find(|candidate| candidate.name() == *method)
                .ok_or("a method of the registry service is missing")?;
            descriptor.output_type = Some(format!(".boss.encoded.v1.{response}"));
            if ENCODED_REQUESTS.contains(method) {
                descriptor.input_type = Some(".boss.encoded.v1.WriteRequest".to_owned());
            }
        }
    }
    Ok(descriptors)
}
