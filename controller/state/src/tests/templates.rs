//! Tests of templates.

use dunlin_model::image::{ImageFormat, ImageSpec};
use dunlin_model::template::{Template, TemplateSpec, TemplateVersion};
use dunlin_model::vm::{Disk, DiskSource, VmSpec};
use dunlin_model::{ErrorCode, ImageId, Kind, Labels, Revision, TemplateId};
use uuid::Uuid;

use super::volumes::{name, written};
use super::{Fleet, vm_id};
use crate::command::{ObjectWrite, Write};

const IMAGE: ImageId = ImageId(Uuid::from_u128(90));
const TEMPLATE: Uuid = Uuid::from_u128(92);

/// A template whose VMs get a disk that is made from the image.
fn template() -> TemplateSpec {
    let disk = Disk::new(name("vda"), DiskSource::Image(name("web-vda")));
    let vm = VmSpec { disks: vec![disk], ..VmSpec::new(64) };
    let version = TemplateVersion { number: 1, vm, images: Default::default(), source: String::new() };
    TemplateSpec { description: String::new(), project: None, versions: vec![version] }
}

/// An image of a template cannot be deleted. The template can, also if VMs were made from it.
#[test]
fn a_template_keeps_its_images() {
    let mut fleet = Fleet::new(1);
    let written: Template = written("web", TemplateId(Uuid::nil()), Revision(0), template());
    let create = Write::Object(ObjectWrite::Create { uid: TEMPLATE, object: Box::new(written.into()) });
    assert_eq!(fleet.write_refused(create.clone()).code, ErrorCode::NotFound);

    let (format, sha256) = (ImageFormat::Qcow2, "7".repeat(64));
    let spec = ImageSpec {
        format,
        sha256,
        size_bytes: 1,
        source: String::new(),
        pool: None,
        cloned_from: None,
        project: None,
        arch: None,
    };
    fleet.write_ok(Write::CreateImage { uid: IMAGE, name: name("web-vda"), labels: Labels::new(), spec });
    fleet.write_ok(create);
    let delete_image = Write::DeleteImage { uid: IMAGE };
    assert_eq!(fleet.write_refused(delete_image.clone()).code, ErrorCode::InUse);

    let vm = fleet.state.template(TemplateId(TEMPLATE)).unwrap().spec.version(None).unwrap().vm.clone();
    fleet.create(2, vm);
    fleet.write_ok(Write::Object(ObjectWrite::Delete { kind: Kind::Template, uid: TEMPLATE }));
    assert!(fleet.state.vm(vm_id(2)).is_some());
    assert_eq!(fleet.write_refused(delete_image).code, ErrorCode::InUse);
}

/// A number never means another version, not even after the last one was deleted.
#[test]
fn a_number_is_given_once() {
    let mut fleet = Fleet::new(1);
    let spec = |numbers: &[u32]| {
        let version = |number: &u32| {
            let (vm, images) = (VmSpec::new(64), Default::default());
            TemplateVersion { number: *number, vm, images, source: String::new() }
        };
        TemplateSpec {
            description: String::new(),
            project: None,
            versions: numbers.iter().map(version).collect(),
        }
    };
    let first: Template = written("web", TemplateId(Uuid::nil()), Revision(0), spec(&[1, 2]));
    fleet.write_ok(Write::Object(ObjectWrite::Create { uid: TEMPLATE, object: Box::new(first.into()) }));
    let stored = |fleet: &Fleet| fleet.state.template(TemplateId(TEMPLATE)).unwrap().clone();
    let change = |fleet: &Fleet, numbers: &[u32]| {
        let object = Template { spec: spec(numbers), ..stored(fleet) };
        Write::Object(ObjectWrite::Update { uid: TEMPLATE, object: Box::new(object.into()) })
    };
    fleet.write_ok(change(&fleet, &[1]));
    let refused = fleet.write_refused(change(&fleet, &[1, 2])).message;
    assert_eq!(refused, "spec.versions: there was another version 2; allowed: 3 and more");
    fleet.write_ok(change(&fleet, &[1, 3]));
    assert_eq!(stored(&fleet).status.last_number, 3);
}
