//! Describes what other programs can rely on in lines of text: one for each command, option, route, field, value and number.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::Context as _;
use serde_json::Value;

use super::Lines;

/// Prefix of lines for required fields of a request.
pub(super) const NEEDS: &str = "needs ";

/// Every command with all options from its help text.
pub(super) fn commands(binary: &Path) -> anyhow::Result<Lines> {
    let mut lines = Lines::new();
    let mut left = vec![Vec::<String>::new()];
    while let Some(words) = left.pop() {
        let output = Command::new(binary).args(&words).arg("--help").output()?;
        let help = String::from_utf8(output.stdout)?;
        let name = words.join(" ");
        lines.insert(if name.is_empty() { "(top)".to_owned() } else { name.clone() });
        for option in help.lines().flat_map(options) {
            lines.insert(format!("{name} {option}").trim_start().to_owned());
        }
        let verbs = help.lines().skip_while(|line| *line != "Commands:").skip(1);
        for line in verbs.take_while(|line| !line.is_empty()) {
            let verb = line.strip_prefix("  ").and_then(|rest| rest.split(' ').next());
            if let Some(verb) = verb.filter(|verb| !verb.is_empty() && *verb != "help") {
                left.push(words.iter().cloned().chain([verb.to_owned()]).collect());
            }
        }
    }
    Ok(lines)
}

/// The option names in a line of a help text, such as `-o, --output <FORMAT>`.
fn options(line: &str) -> Vec<&str> {
    let names = line.trim_start().split(' ').take_while(|word| word.starts_with('-'));
    let names =
        names.map(|word| word.split(['=', '[', '.']).next().unwrap_or_default().trim_end_matches(','));
    names.filter(|name| line.starts_with(' ') && name.len() > 1).collect()
}

/// The document without the names that a release did not have: references to them are replaced by what they refer to. Giving a schema a
/// name changes no request and no answer.
pub(super) fn with_names_of(release: &Lines, document: &Value) -> Value {
    let known: BTreeSet<&str> =
        release.iter().filter_map(|line| line.split([':', ' ', '.', '[', '{']).next()).collect();
    let mut inlined = document.clone();
    inline(&mut inlined, document, &known);
    inlined
}

fn inline(value: &mut Value, document: &Value, known: &BTreeSet<&str>) {
    // A kind was a constant wherever only one is allowed.
    if value["$ref"] == "#/components/schemas/Kind" {
        value["enum"] = document["components"]["schemas"]["Kind"]["enum"].clone();
    }
    let is_new = |path: &&str| {
        path.starts_with("#/components/responses") || !known.contains(path.rsplit('/').next().unwrap_or(path))
    };
    if let Some(named) = value["$ref"].as_str().filter(is_new).and_then(|path| document.pointer(&path[1..])) {
        *value = named.clone();
    }
    match value {
        Value::Object(fields) => fields.values_mut().for_each(|field| inline(field, document, known)),
        Value::Array(items) => items.iter_mut().for_each(|item| inline(item, document, known)),
        _ => {}
    }
}

/// Every route with its requests and answers, and every schema, from an OpenAPI document.
pub(super) fn rest(document: &Value) -> Lines {
    let mut lines = Lines::new();
    for (path, methods) in entries(&document["paths"]) {
        for (method, operation) in entries(methods) {
            route(&format!("{} {path}", method.to_uppercase()), operation, &mut lines);
        }
    }
    for (name, schema) in entries(&document["components"]["schemas"]) {
        shape(name, schema, &mut lines);
    }
    lines
}

fn route(route: &str, operation: &Value, lines: &mut Lines) {
    lines.insert(format!("{route} is {}", text(&operation["operationId"])));
    for parameter in operation["parameters"].as_array().into_iter().flatten() {
        let name = text(&parameter["name"]);
        lines.insert(format!("{route} {} {name}", text(&parameter["in"])));
        if parameter["required"] == true {
            lines.insert(format!("{NEEDS}{route} {name}"));
        }
    }
    let body = &operation["requestBody"];
    if body["required"] == true {
        lines.insert(format!("{NEEDS}{route} body"));
    }
    let contents = |what: &str, of: &Value, lines: &mut Lines| {
        for (media, content) in entries(&of["content"]) {
            shape(&format!("{route} {what} {media}"), &content["schema"], lines);
        }
    };
    contents("takes", body, lines);
    for (status, answer) in entries(&operation["responses"]) {
        lines.insert(format!("{route} answers {status}"));
        contents(&format!("answers {status}"), answer, lines);
    }
}

/// A JSON Schema, with the path of each part.
fn shape(at: &str, schema: &Value, lines: &mut Lines) {
    if let Some(name) = schema["$ref"].as_str() {
        lines.insert(format!("{at}: {}", name.rsplit('/').next().unwrap_or(name)));
    }
    match (&schema["const"], &schema["type"]) {
        (Value::Null, Value::Null) => {}
        (Value::Null, kind) => drop(lines.insert(format!("{at}: {}", kind.to_string().replace('"', "")))),
        (value, _) => drop(lines.insert(format!("{at} = {value}"))),
    }
    lines.extend(schema["enum"].as_array().into_iter().flatten().map(|value| format!("{at} = {value}")));
    for one in ["oneOf", "anyOf", "prefixItems"].iter().flat_map(|word| schema[word].as_array()).flatten() {
        // One of several alternatives, such as `{"path": ...}`. A new one is never required.
        let is_way = entries(&one["properties"]).count() == 1;
        let mut one = one.clone();
        if let Some(way) = one.as_object_mut().filter(|_| is_way) {
            way.remove("required");
        }
        shape(at, &one, lines);
    }
    for (name, part) in entries(&schema["properties"]) {
        shape(&format!("{at}.{name}"), part, lines);
    }
    for name in schema["required"].as_array().into_iter().flatten() {
        lines.insert(format!("{NEEDS}{at}.{}", text(name)));
    }
    shape_of_parts(at, schema, lines);
}

fn shape_of_parts(at: &str, schema: &Value, lines: &mut Lines) {
    let parts = [("[]", &schema["items"]), ("{}", &schema["additionalProperties"])];
    let named = entries(&schema["patternProperties"]).map(|(_, part)| ("{}", part));
    for (mark, part) in parts.into_iter().chain(named).filter(|(_, part)| part.is_object()) {
        shape(&format!("{at}{mark}"), part, lines);
    }
}

fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Every field, value and call with its number, from the `.proto` files in a folder. This relies on their simple form: each statement ends
/// with `;`, and the name of a block is before its `{`.
pub(super) fn protobuf(folder: &Path) -> anyhow::Result<Lines> {
    let mut lines = Lines::new();
    for file in std::fs::read_dir(folder)? {
        let text = std::fs::read_to_string(file?.path())?;
        let code = text.lines().map(|line| line.split("//").next().unwrap_or_default());
        let code = code.collect::<Vec<_>>().join(" ");
        let (mut blocks, mut statement) = (Vec::new(), String::new());
        for letter in code.chars() {
            match letter {
                '{' => blocks.push(statement.split_whitespace().nth(1).context("a block's name")?.to_owned()),
                '}' => drop(blocks.pop()),
                ';' if !blocks.is_empty() => {
                    let words = statement.split('[').next().unwrap_or_default().split_whitespace();
                    lines.insert(format!("{}: {}", blocks.join("."), words.collect::<Vec<_>>().join(" ")));
                }
                ';' => {}
                letter => {
                    statement.push(letter);
                    continue;
                }
            }
            statement.clear();
        }
    }
    Ok(lines)
}
