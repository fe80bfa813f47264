//! Compiles `dtask/v1/*.proto` with protox (pure Rust), so that no protoc is needed, and puts
//! the serde attributes of DTask's JSON mapping on the messages of the client API.

mod task_fields;

use std::fmt::Write as _;
use std::sync::LazyLock;
use std::{env, path::PathBuf};

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    FileDescriptorSet,
};

type Fallible<T> = Result<T, Box<dyn std::error::Error>>;

/// The files of the client API. Messages between DTask's own processes have no JSON mapping.
const CLIENT_API: [&str; 6] = ["types", "task", "admin", "cluster", "overview", "calendar"];

/// Integer fields that are timestamps, besides those whose names end in `_at`.
static TIMESTAMPS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let others = "failing_since since until scheduled_for created_after created_before from to \
                  as_of finished_after finished_before moved_from now";
    others.split(' ').chain(task_fields::of_kind(&["time"])).collect()
});

/// Integer fields that are durations.
static DURATIONS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let others = "retry_after silent dedup_window history_age drain_timeout step node_fault_after delay \
         overlap trouble_after retain_failed retain_audit";
    others.split(' ').chain(task_fields::of_kind(&["duration", "retention"])).collect()
});

/// Single-field messages that serialize as their field. They exist because a protobuf map value
/// cannot be a list.
const BARE: [&str; 1] = ["Runs"];

/// The field of `TaskSpec` that only client libraries set. It has no JSON form, and no row in
/// `task_fields.txt`.
const GRPC_ONLY: &str = "id_generated";

const CODEC: &str = "crate::codec::ProtoCodec";

fn main() -> Fallible<()> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let mut files: Vec<PathBuf> = std::fs::read_dir("dtask/v1")?
        .map(|entry| entry.map(|e| e.path()))
        .collect::<Result<_, _>>()?;
    files.sort();
    println!("cargo:rerun-if-changed=dtask/v1");

    let mut compiler = protox::Compiler::new(["."])?;
    compiler.include_source_info(true).include_imports(true).open_files(&files)?;
    std::fs::write(out.join("descriptors.bin"), compiler.encode_file_descriptor_set())?;
    let set = compiler.file_descriptor_set();
    std::fs::write(out.join("rpc.rs"), rpcs(&set)?)?;
    std::fs::write(out.join("fields.rs"), task_fields::generate(&set)?)?;

    let mut config = prost_build::Config::new();
    config.btree_map(["."]).bytes(["."]);
    // A spec is large, and tonic moves a request about a dozen times.
    config.boxed(".dtask.v1.SubmitTaskRequest.task");
    if env::var_os("CARGO_FEATURE_JSON").is_some() {
        std::fs::write(out.join("enum_names.rs"), json_attributes(&set, &mut config)?)?;
        std::fs::write(out.join("kinds.rs"), kinds())?;
    }
    if env::var_os("CARGO_FEATURE_GRPC").is_none() {
        config.compile_fds(set)?;
    } else if env::var_os("CARGO_CFG_MADSIM").is_some() {
        let sim = out.join("sim");
        std::fs::create_dir_all(&sim)?;
        config.out_dir(sim);
        #[cfg(madsim)]
        config.service_generator(madsim_tonic_build::configure().service_generator());
        config.compile_fds(set)?;
    } else {
        tonic_prost_build::configure()
            .build_transport(false)
            .codec_path(CODEC)
            .compile_fds_with_config(set, config)?;
        let file = out.join("dtask.v1.rs");
        std::fs::write(&file, with_unary_calls_as_bytes(std::fs::read_to_string(&file)?))?;
    }
    Ok(())
}

/// Changes each generated unary call, and the codec that is declared before it, to use
/// `src/unary.rs`. If another version of tonic generates other text, its code stays as it is, and
/// the compiler warns that the module is unused.
fn with_unary_calls_as_bytes(mut source: String) -> String {
    let calls = [
        ("grpc.unary(method, req)", "grpc.unary(crate::unary::BytesHandler::new(method), req)"),
        (
            "self.inner.unary(req, path, codec).await",
            "crate::unary::decode_response(\
             self.inner.unary(crate::unary::encode_request(req), path, codec).await?)",
        ),
    ];
    for (generated, replacement) in calls {
        let change = |part: &str| {
            let (before, between) = part.strip_suffix(generated)?.rsplit_once(CODEC)?;
            Some(format!("{before}crate::unary::BytesCodec{between}{replacement}"))
        };
        let parts = source.split_inclusive(generated);
        source = parts.map(|part| change(part).unwrap_or_else(|| part.to_owned())).collect();
    }
    source
}

/// Generates `Rpc`, an enum of all RPCs, so that exhaustive matches fail to compile when one is
/// added.
fn rpcs(set: &FileDescriptorSet) -> Fallible<String> {
    let (mut names, mut paths, mut known) = (String::new(), String::new(), String::new());
    for file in set.file.iter().filter(|file| file.package() == "dtask.v1") {
        for service in &file.service {
            for method in &service.method {
                let (service, method) = (service.name(), method.name());
                writeln!(names, "    {method},")?;
                writeln!(paths, "            \"/dtask.v1.{service}/{method}\" => Self::{method},")?;
                writeln!(known, "            \"{method}\" => Self::{method},")?;
            }
        }
    }
    Ok(format!(
        "/// Every RPC of the schema.\n#[derive(Clone, Copy, Debug, PartialEq, Eq)]\npub enum Rpc {{\n\
         {names}}}\n\nimpl Rpc {{\n    /// The RPC with this HTTP/2 path.\n    \
         pub fn at(path: &str) -> Option<Self> {{\n        Some(match path {{\n{paths}            \
         _ => return None,\n        }})\n    }}\n\n    /// The RPC with this method name.\n    \
         pub fn named(name: &str) -> Option<Self> {{\n        Some(match name {{\n{known}            \
         _ => return None,\n        }})\n    }}\n}}\n"
    ))
}

/// Puts serde attributes on messages and fields; returns the source of the enums' names.
fn json_attributes(set: &FileDescriptorSet, config: &mut prost_build::Config) -> Fallible<String> {
    let mut names = String::new();
    for file in set.file.iter().filter(|file| is_client_api(file)) {
        for message in &file.message_type {
            let path = format!(".{}.{}", file.package(), message.name());
            config.message_attribute(&path, "#[derive(serde::Serialize, serde::Deserialize)]");
            if BARE.contains(&message.name()) {
                config.message_attribute(&path, "#[serde(transparent)]");
                continue;
            }
            config.message_attribute(&path, "#[serde(deny_unknown_fields)]");
            for field in &message.field {
                let attribute = match mapping(message, field) {
                    _ if field.name() == GRPC_ONLY => "#[serde(skip)]".to_owned(),
                    Some(mapping) => format!("#[serde(default, {mapping})]"),
                    None => "#[serde(default)]".to_owned(),
                };
                config.field_attribute(format!("{path}.{}", field.name()), attribute);
            }
        }
        for descriptor in &file.enum_type {
            write_names(&mut names, descriptor)?;
        }
    }
    Ok(names)
}

/// Generates the field lists that `src/schema.rs` cannot derive from descriptors.
fn kinds() -> String {
    let files = CLIENT_API.map(|name| format!("dtask/v1/{name}.proto"));
    format!(
        "const CLIENT_FILES: &[&str] = &{files:?};\nconst TIMESTAMPS: &[&str] = &{:?};\n\
         const DURATIONS: &[&str] = &{:?};\nconst GRPC_ONLY: &str = {GRPC_ONLY:?};\n",
        *TIMESTAMPS, *DURATIONS
    )
}

fn is_client_api(file: &FileDescriptorProto) -> bool {
    CLIENT_API.iter().any(|name| file.name() == format!("dtask/v1/{name}.proto"))
}

/// The serde attribute for a field that needs a custom JSON mapping.
fn mapping(message: &DescriptorProto, field: &FieldDescriptorProto) -> Option<String> {
    let name = field.name();
    let module = match field.r#type() {
        Type::Enum => {
            let of = field.type_name().rsplit('.').next()?;
            let list = if field.label() == Label::Repeated { "::list" } else { "" };
            let module = format!("crate::json::names{list}");
            return Some(format!(
                "serialize_with = \"{module}::serialize::<{of}, _>\", \
                 deserialize_with = \"{module}::deserialize::<{of}, _>\""
            ));
        }
        Type::Message
            if field.label() == Label::Repeated
                && [".dtask.v1.TaskSpec", ".dtask.v1.Step"].contains(&field.type_name()) =>
        {
            return Some("deserialize_with = \"crate::json::parts::deserialize\"".to_owned());
        }
        Type::Bytes if message.name() == "LogChunk" => "text",
        Type::Bytes => "value",
        Type::Int64 if TIMESTAMPS.contains(&name) || name.ends_with("_at") => "moment",
        Type::Int64 if name.starts_with("retain") => "retention",
        Type::Int64 if DURATIONS.contains(&name) => "duration",
        Type::Int64 => {
            panic!(
                "{}.{name}: add this field to TIMESTAMPS or DURATIONS in build.rs",
                message.name()
            )
        }
        _ => return None,
    };
    let optional = if field.proto3_optional() { "::optional" } else { "" };
    Some(format!("with = \"crate::json::{module}{optional}\""))
}

/// Generates an enum's `Named` implementation. `WAIT_CODE_NOT_DUE` of `WaitCode` becomes `not_due`.
fn write_names(out: &mut String, descriptor: &EnumDescriptorProto) -> Fallible<()> {
    let kind = descriptor.name();
    let mut prefix = String::new();
    for c in kind.chars() {
        if c.is_ascii_uppercase() && !prefix.is_empty() {
            prefix.push('_');
        }
        prefix.push(c.to_ascii_uppercase());
    }
    prefix.push('_');
    writeln!(out, "impl Named for crate::v1::{kind} {{")?;
    writeln!(out, "    const NAMES: &'static [(i32, &'static str)] = &[")?;
    for value in descriptor.value.iter().filter(|value| value.number() != 0) {
        let name = value.name().strip_prefix(&prefix).ok_or("an enum value without its prefix")?;
        writeln!(out, "        ({}, \"{}\"),", value.number(), name.to_ascii_lowercase())?;
    }
    writeln!(out, "    ];\n}}")?;
    Ok(())
}
