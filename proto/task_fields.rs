//! The part of the build script that reads `task_fields.txt`, checks it against the schema and
//! generates the table and the macros of `src/fields.rs`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{FieldDescriptorProto, FileDescriptorSet};

use crate::Fallible;

/// The cells of a row, by the name of their column.
type Row = BTreeMap<&'static str, &'static str>;

fn rows() -> impl Iterator<Item = Row> {
    let lines = include_str!("task_fields.txt").lines();
    let mut lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    let header = lines.next().unwrap_or_default();
    lines.map(move |line| {
        let (columns, cells) = (header.split_whitespace(), line.split_whitespace());
        let is_complete = columns.clone().count() == cells.clone().count();
        assert!(is_complete, "task_fields.txt: this row needs one cell per column: {line}");
        columns.zip(cells).collect()
    })
}

/// The names of the fields that have one of these kinds.
pub(crate) fn of_kind(kinds: &'static [&str]) -> impl Iterator<Item = &'static str> {
    rows().filter(|row| kinds.contains(&row["kind"])).map(|row| row["field"])
}

/// Generates the source. Fails if the table and the schema disagree.
pub(crate) fn generate(set: &FileDescriptorSet) -> Fallible<String> {
    let fields_of = |name: &str| {
        let messages = set.file.iter().flat_map(|file| &file.message_type);
        messages.filter(|it| it.name() == name).flat_map(|it| &it.field).collect::<Vec<_>>()
    };
    let has = |message: &str, name: &str| fields_of(message).iter().any(|it| it.name() == name);
    let wrong = |name: &str, what: &str| format!("task_fields.txt: the field `{name}` {what}");
    if let Some(row) = rows().find(|row| !has("TaskSpec", row["field"])) {
        return Err(wrong(row["field"], "is not in TaskSpec").into());
    }
    let mut out = String::from("/// Every field of `TaskSpec`, in the order of the schema.\n");
    out.push_str("pub static FIELDS: &[Field] = &[\n");
    for field in fields_of("TaskSpec").into_iter().filter(|it| it.name() != crate::GRPC_ONLY) {
        let name = field.name();
        let row = rows().find(|row| row["field"] == name).ok_or(wrong(name, "has no row"))?;
        for (is_right, what) in [
            (kinds_of(field).contains(&row["kind"]), "has a kind that does not fit its type"),
            (has("Task", name), "is not in Task"),
            (has("Step", name) == (row["step"] != "-") || name == "name", "has a wrong `step`"),
            (["-", "conditions", "schedule"].contains(&row["plain"]), "has a wrong `plain`"),
        ] {
            if !is_right {
                return Err(wrong(name, what).into());
            }
        }
        let [kind, applies, role, step] = ["kind", "applies", "role", "step"].map(|column| {
            let cell = row[column].replace('-', "none");
            cell[..1].to_uppercase() + &cell[1..]
        });
        let cli = Some(row["cli"]).filter(|cell| cell.starts_with("--"));
        writeln!(
            out,
            "Field {{ name: {name:?}, kind: Kind::{kind}, level: {}, applies: Applies::{applies}, \
             role: Role::{role}, step: InStep::{step}, cli: {cli:?}, example: {:?} }},",
            row["level"], row["example"]
        )?;
    }
    out.push_str("];\n");
    for group in ["conditions", "schedule"] {
        let mut list = String::new();
        for row in rows().filter(|row| row["plain"] == group) {
            let name = row["field"];
            match row["kind"] {
                "duration" => write!(list, "{name} => {name}_ms: Option<u64>, ")?,
                "count" => write!(list, "{name} => {name}: Option<u32>, ")?,
                "flag" => write!(list, "{name} => {name}: bool, ")?,
                _ => return Err(wrong(name, "has a kind that cannot be plain").into()),
            }
        }
        writeln!(
            out,
            "/// Calls a macro with `API_NAME => CORE_NAME: TYPE,` for each field whose column \
             `plain` says `{group}`.\n#[macro_export]\n\
             macro_rules! plain_{group} {{ ($callback:ident) => {{ $callback! {{ {list} }} }}; }}"
        )?;
    }
    Ok(out)
}

/// The kinds that a field of this protobuf type can have.
fn kinds_of(field: &FieldDescriptorProto) -> &'static [&'static str] {
    match (field.r#type(), field.label() == Label::Repeated) {
        (Type::String, false) => &["text"],
        (Type::String, true) => &["texts"],
        (Type::Uint32, false) => &["count"],
        (Type::Int32, false) => &["number"],
        (Type::Int32, true) => &["numbers"],
        (Type::Bool, false) => &["flag"],
        (Type::Enum, false) => &["choice"],
        (Type::Int64, false) => &["duration", "retention", "time"],
        (Type::Bytes, false) => &["payload"],
        (Type::Message, true) => &["map", "steps"],
        _ => &[],
    }
}
