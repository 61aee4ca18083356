//! Deletes a template, or one of its versions, together with its images: in one write, so that none is left behind.

use dunlin_model::rights::Verb;
use dunlin_model::template::{Template, TemplateVersion};
use dunlin_model::{Fault, Invalid, Kind, Object, Revision};
use dunlin_state::command::Expected;
use dunlin_state::rights::Scope;
use dunlin_state::{State, Write};

use super::{Caller, Deletion, find, update};
use crate::fault;

pub(super) fn delete(request: &Deletion, key: &str, caller: &Caller, state: &State) -> Result<Write, Fault> {
    if request.kind != Kind::Template {
        let field = if request.images { "images" } else { "version" };
        return Err(Invalid::new(
            field,
            format!("does not apply to a {}", request.kind),
            "only for a Template",
        )
        .into());
    }
    let found = find(state, Kind::Template, &request.name).map(|found| &**found);
    let (write, ended) = match (found, request.version) {
        (Ok(Object::Template(template)), Some(number)) => {
            without_version(template, number, state.answer(key).is_some(), state)?
        }
        (found, _) => {
            let whole = super::delete(&Deletion::of(Kind::Template, request.name.clone()), key, state)?;
            (
                whole,
                if let Ok(Object::Template(template)) = found {
                    template.spec.versions.clone()
                } else {
                    Vec::new()
                },
            )
        }
    };
    let grants = state.grants(caller.subject.clone()?, state.time()).map_err(fault::rejected)?;
    let images = ended.iter().flat_map(|version| &version.images).filter_map(|name| state.image_named(name));
    let images = images.filter(|image| {
        request.images && grants.may(Verb::Delete, Kind::Image, Scope::of(image.spec.project.as_ref()))
    });
    let write = Write::WithImages {
        write: Box::new(write),
        images: images.map(|image| image.metadata.uid).collect(),
    };
    let expect = find(state, Kind::Template, &request.name).ok().filter(|_| request.revision != Revision(0));
    let expect =
        expect.map(|found| Expected { kind: Kind::Template, uid: found.uid(), revision: request.revision });
    // A repeated request is recognised by this text, because what it deletes is gone by then.
    let asked = format!("delete template {} {:?} {}", request.name, request.version, request.images);
    Ok(Write::Checked { expect, claim: None, asked, write: Box::new(write) })
}

/// The write that removes a version, and that version.
fn without_version(
    template: &Template,
    number: u32,
    is_repeated: bool,
    state: &State,
) -> Result<(Write, Vec<TemplateVersion>), Fault> {
    let mut rest = template.clone();
    let ended: Vec<_> = rest.spec.versions.extract_if(.., |version| version.number == number).collect();
    if ended.is_empty() && !is_repeated {
        let numbers: Vec<String> =
            rest.spec.versions.iter().map(|version| version.number.to_string()).collect();
        let problem = format!("template {} has no version {number}", template.metadata.name);
        return Err(Invalid::new("version", problem, numbers.join(", ")).into());
    }
    if rest.spec.versions.is_empty() {
        let name = &template.metadata.name;
        let problem = format!("{number} is the only version of template {name}");
        let allowed = format!("deleting the whole template: `dunlin template delete {name}`");
        return Err(Invalid::new("version", problem, allowed).into());
    }
    Ok((update(Object::Template(rest), state)?, ended))
}
