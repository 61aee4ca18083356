//! Tests the forms that documents may have, and that long input makes neither long searches nor long refusals.

use serde_json::json;

use super::*;
use crate::Fault;

fn vm(labels: &Value, spec: &Value) -> Result<Object, Invalid> {
    object(Kind::Vm, &json!({"kind": "VM", "metadata": {"name": "web", "labels": labels}, "spec": spec}))
}

/// Other spellings give the same object. Those that would lose something are refused.
#[test]
fn ordinary_forms_are_read() {
    let usual = vm(&json!({"tier": "1", "ha": "true"}), &json!({"cpus": 2, "mem_mib": 1000})).unwrap();
    assert_eq!(vm(&json!({"tier": 1, "ha": true}), &json!({"cpus": 2.0, "mem_mib": 1e3})), Ok(usual));
    let field = |labels: Value, spec: Value| vm(&labels, &spec).unwrap_err().field;
    assert_eq!(field(json!({}), json!({"mem_mib": 64.0, "cpus": 2.5})), "spec.cpus");
    assert_eq!(field(json!({}), json!({"mem_mib": 1e17})), "spec.mem_mib");
    assert_eq!(field(json!({"v": 1.0}), json!({"mem_mib": 64})), "metadata.labels.v");
}

/// Without the bounds this test would take hours.
#[test]
fn long_names_are_refused_briefly() {
    let long = "f".repeat(400_000);
    // serde puts names between backticks, so a name with some may look like several.
    for name in [long.clone(), format!("{long}`, expected `{long}"), "\u{e4} ".repeat(200_000)] {
        let refused = Fault::from(vm(&json!({}), &json!({"mem_mib": 64, &name: 1})).unwrap_err());
        assert!(refused.message.len() < 2_000, "{} bytes", refused.message.len());
        assert!(refused.message.contains("there is no such field; allowed: project, "), "{refused}");
        let refused = Fault::from(vm(&json!({}), &json!({"mem_mib": 64, "driver": name})).unwrap_err());
        assert!(refused.message.len() < 2_000 && refused.message.contains("allowed: qemu"), "{refused}");
    }
    assert_eq!(unknown("", "", "CPUSCPUS", &["cpus".to_owned()]).near.as_deref(), Some("cpus"));
}
