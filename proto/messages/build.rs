//! Generates Rust code and JSON mappings from the .proto files, without needing protoc.

#[path = "build/json.rs"]
mod json;

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    error::Error,
    fmt::Write,
    fs,
    path::{Path, PathBuf},
};

use heck::{ToSnakeCase, ToUpperCamelCase};
use prost::Message;
use tonic_prost_build::FileDescriptorSet as Descriptors;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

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

/// Messages that implement `Wire` although no RPC has them as its request or response.
const WIRE_ROOTS: &[&str] = &[
    ".boss.raft.v1.Command",
    ".boss.v1.CreateForks",
    ".boss.v1.Object",
    ".boss.v1.PodSpec",
    ".boss.v1.PodTemplateSpec",
    ".boss.v1.Secret",
];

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

fn main() -> Result<()> {
    println!("cargo:rerun-if-changed=../proto");
    let descriptors = protox::compile(FILES, ["../proto"])?;
    check_secrets_are_hidden(&descriptors)?;
    let out_dir = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out_dir.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let table = message_descriptors(&descriptors)?;
    fs::write(out_dir.join("message_descriptors.rs"), table)?;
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
    let encoded_dir = out_dir.join("encoded");
    fs::create_dir_all(&encoded_dir)?;
    // Generate the registry service again, with messages that hold objects as bytes. The wire
    // format is the same.
    tonic_prost_build::configure()
        .build_client(false)
        .out_dir(&encoded_dir)
        .extern_path(".boss.v1", "crate::v1")
        .extern_path(".boss.encoded.v1", "crate::encoded")
        .compile_fds(with_encoded_objects(descriptors.clone())?)?;
    for package in ["boss.v1", "boss.raft.v1", "boss.peer.v1"] {
        use_shared_calls(&out_dir.join(format!("{package}.rs")), "crate::grpc::Codec::default")?;
    }
    use_shared_calls(&encoded_dir.join("boss.v1.rs"), "crate::encoded::codec")?;
    fs::write(out_dir.join("wire.rs"), format!("impl_wire!({});", wire_types(&descriptors)))?;
    fs::write(out_dir.join("json.rs"), json::generate(&descriptors, &json_types(&descriptors))?)?;
    Ok(())
}

/// Makes tonic's generated code call `crate::grpc`, which its options cannot do. If a new version of
/// tonic names other types, the generated code fails to compile.
fn use_shared_calls(file: &Path, codec: &str) -> Result<()> {
    let code = fs::read_to_string(file)?
        .replace("tonic::client::Grpc<", "crate::grpc::Client<")
        .replace("tonic::client::Grpc::", "crate::grpc::Client::")
        .replace("tonic::server::Grpc::", "crate::grpc::Server::")
        .replace("tonic_prost::ProstCodec::default", codec);
    Ok(fs::write(file, code)?)
}

/// The messages that implement `Wire`, as a list of Rust paths: those of all RPCs, and `WIRE_ROOTS`.
fn wire_types(descriptors: &Descriptors) -> String {
    let services = descriptors.file.iter().flat_map(|file| &file.service);
    let methods = services.flat_map(|service| &service.method);
    let types = methods.flat_map(|method| [method.input_type(), method.output_type()]);
    let types: BTreeSet<_> = types.chain(WIRE_ROOTS.iter().copied()).collect();
    types.into_iter().map(|name| format!("crate::{},\n", rust_path(name))).collect()
}

/// Returns the path, below the crate's root, that prost gives a type such as `.boss.v1.Pod`.
fn rust_path(name: &str) -> String {
    let (modules, name) = name.trim_start_matches(".boss.").rsplit_once('.').unwrap_or_default();
    let modules = modules.split('.').map(ToSnakeCase::to_snake_case);
    modules.chain([name.to_upper_camel_case()]).collect::<Vec<_>>().join("::")
}

/// Returns the Rust expression for `MESSAGE_DESCRIPTORS`.
fn message_descriptors(descriptors: &Descriptors) -> Result<String> {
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
/// their fields.
fn json_types(descriptors: &Descriptors) -> BTreeSet<String> {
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
    types
}

/// Fails the build if a message has a secret field and a derived `Debug`, which would leak the
/// secret into logs.
fn check_secrets_are_hidden(descriptors: &Descriptors) -> Result<()> {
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
fn with_encoded_objects(mut descriptors: Descriptors) -> Result<Descriptors> {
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
