//! Conversions of templates.

use dunlin_model::meta::validate_labels;
use dunlin_model::template::{self as model, Template, TemplateSpec, TemplateStatus};
use dunlin_model::{Invalid, Metadata, Resource};

use super::{Wire, missing, read};
use crate::v1;

records!(TemplateSpec { description, versions, project });

records!(TemplateVersion { number, vm, images, source });

records!([default] TemplateStatus { last_number });

objects! {
    Template TemplateSpec TemplateStatus TemplateSpec::validate;
}

#[cfg(test)]
mod tests {
    /// Objects in which all fields are set.
    const TEMPLATES: &[&str] = &[
        r#"{"kind": "Template", "metadata": METADATA, "spec": {"description": "d", "versions": [{"number": 2, "vm": {"mem_mib": 64},
            "images": ["debian"], "source": "VM web"}], "project": "shop"}, "status": {"last_number": 3}}"#,
    ];

    #[test]
    fn templates_survive_the_wire() {
        crate::tests::survive(TEMPLATES);
    }
}
