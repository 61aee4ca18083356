//! Three-way merges of values. An update carries the changes of a configuration to the cluster's object, and a refresh carries those of
//! the object to the state.

use dunlin_model::merge::{difference, patch};
use serde_json::{Value, json};

use crate::schema::{Block, Field, Role, Type};
use crate::value::{entries, items, or};

/// Which fields of the target follow a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    All,
    /// Those that it sets, and those that the cluster fills in.
    Managed,
}

/// The field that tells repeated blocks apart: the name of a disk, the MAC address of a NIC. Rules have none.
fn identity(block: &Block) -> Option<&Field> {
    block.0.iter().find(|field| matches!(field.role, Role::Required | Role::Assigned))
}

/// For each of `these`, the index of the same device among `those`. Where an identity is missing, the most similar block counts.
pub(crate) fn pair(block: &Block, these: &[Value], those: &[Value]) -> Vec<Option<usize>> {
    let key = identity(block).map_or("", |field| &field.name);
    let mut candidates = Vec::new();
    for (here, this) in these.iter().enumerate() {
        for (there, that) in those.iter().enumerate() {
            let is_guess = !this[key].is_string() || !that[key].is_string();
            if is_guess || this[key] == that[key] {
                let differing =
                    block.0.iter().filter(|field| field.effective(this) != field.effective(that)).count();
                candidates.push((is_guess, this["network"] != that["network"], differing, here, there));
            }
        }
    }
    // While a list keeps its length and its networks, its blocks were edited in place, unless all of them were merely reordered.
    let is_aligned = these.iter().map(|this| &this["network"]).eq(those.iter().map(|that| &that["network"]));
    let has_twin = |that: &Value| {
        these.iter().any(|this| {
            block.0.iter().all(|field| field.name == key || field.effective(this) == field.effective(that))
        })
    };
    let is_in_place = is_aligned && !those.iter().all(has_twin);
    candidates.sort_by_key(|&(is_guess, moved, differing, here, there)| {
        (is_guess, is_in_place && here != there, moved, differing)
    });
    let mut pairs = vec![None; these.len()];
    for (.., here, there) in candidates {
        if pairs[here].is_none() && !pairs.contains(&Some(there)) {
            pairs[here] = Some(there);
        }
    }
    pairs
}

/// The target with the changes that lead from `old` to `new`.
pub(crate) fn carry(block: &Block, target: &Value, [old, new]: [&Value; 2], reach: Reach) -> Value {
    // A disk that was restored from a backup is still the one that the configuration describes.
    let is_restored = reach == Reach::Managed && !new["backup"].is_null();
    block.build(|field| {
        let is_displaced = block.rival(field, new).is_some_and(|rival| old[&rival.name] != new[&rival.name]);
        let [own, before, after] = [target, old, new].map(|value| &value[&field.name]);
        match &field.of {
            _ if is_restored && (field.key() == Some("source") || field.name == "linked") => own.clone(),
            _ if is_displaced => Value::Null,
            _ if before == after => own.clone(),
            // The NICs of a template have none, and a NIC that goes back to one of them is still the same.
            _ if field.name == "mac" && after.is_null() => own.clone(),
            Type::Blocks(inner) => carry_list(inner, items(own), [items(before), items(after)], reach).into(),
            _ if reach == Reach::Managed && own.is_null() && field.role == Role::Optional => Value::Null,
            Type::Block(inner) if !after.is_null() => carry(inner, own, [before, after], reach),
            Type::Map(_) => {
                let (mut merged, empty) = (own.clone(), json!({}));
                patch(&mut merged, &difference(or(before, &empty), or(after, &empty)));
                merged
            }
            _ if reach == Reach::Managed => field.effective(new).clone(),
            _ => after.clone(),
        }
    })
}

fn carry_list(block: &Block, target: &[Value], [old, new]: [&[Value]; 2], reach: Reach) -> Vec<Value> {
    match (identity(block), reach) {
        // The list comes from a template.
        (_, Reach::Managed) if target.is_empty() && !old.is_empty() => Vec::new(),
        (Some(_), _) => carry_devices(block, target, [old, new], reach),
        (None, Reach::All) => new.to_vec(),
        (None, Reach::Managed) => {
            let as_configured = |item| target.get(old.iter().position(|known| known == item)?);
            new.iter().map(|item| as_configured(item).unwrap_or(item).clone()).collect()
        }
    }
}

fn carry_devices(block: &Block, target: &[Value], [old, new]: [&[Value]; 2], reach: Reach) -> Vec<Value> {
    let (origins, places) = (pair(block, new, old), pair(block, old, target));
    let (mut kept, mut added) = (Vec::new(), Vec::new());
    for (item, origin) in new.iter().zip(&origins) {
        let before = origin.map_or(&Value::Null, |origin| &old[origin]);
        let namesake =
            || target.iter().position(|own| own["name"].is_string() && own["name"] == item["name"]);
        match origin.map_or_else(namesake, |origin| places[origin]) {
            Some(place) => kept.push((place, carry(block, &target[place], [before, item], reach))),
            None if origin.is_some() && (reach == Reach::Managed || before == item) => {}
            None => added.push((kept.len() + added.len(), item.clone())),
        }
    }
    for (place, own) in target.iter().enumerate() {
        if !places.contains(&Some(place)) && kept.iter().all(|(other, _)| *other != place) {
            kept.push((place, own.clone()));
        }
    }
    // The target keeps its order, unless the order is what has changed.
    if origins.iter().flatten().is_sorted() {
        kept.sort_by_key(|(place, _)| *place);
    }
    let mut merged: Vec<_> = kept.into_iter().map(|(_, item)| item).collect();
    for (index, item) in added {
        merged.insert(index, item);
    }
    merged
}

/// A configuration with the values of `base` for all that it does not set.
pub(crate) fn overlay(block: &Block, base: &Value, config: &Value) -> Value {
    block.build(|field| {
        let (below, above) = (&base[&field.name], &config[&field.name]);
        match &field.of {
            _ if block.rival(field, config).is_some() => above.clone(),
            _ if above.is_null() || below.is_null() => or(above, below).clone(),
            Type::Block(inner) => overlay(inner, below, above),
            Type::Blocks(inner) => overlay_list(inner, below, items(above)),
            Type::Map(_) => {
                entries(below).chain(entries(above)).map(|(key, entry)| (key, entry.clone())).collect()
            }
            _ => above.clone(),
        }
    })
}

/// Named blocks change or join those of the base. Other lists replace that of the base, but a NIC inherits from the one in its place.
fn overlay_list(block: &Block, base: &Value, config: &[Value]) -> Value {
    match identity(block).map(|field| field.role) {
        None => config.into(),
        Some(Role::Assigned) => {
            config.iter().enumerate().map(|(index, item)| overlay(block, &base[index], item)).collect()
        }
        Some(_) => {
            let mut merged = items(base).to_vec();
            for (item, place) in config.iter().zip(pair(block, config, items(base))) {
                match place {
                    Some(place) => merged[place] = overlay(block, &base[place], item),
                    None => merged.push(item.clone()),
                }
            }
            merged.into()
        }
    }
}
