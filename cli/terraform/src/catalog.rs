//! The provider's settings, resources and data sources. This lists only what the model's schemas do not say.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use dunlin_model::Kind;
use dunlin_model::project::default_project;

use crate::part::Part;
use crate::schema::Role::{Assigned, Optional, Output, Required};
use crate::schema::{Block, Field, Type, derive};
use crate::timeouts;

/// Names of fields that need special treatment.
#[derive(Debug)]
pub(crate) struct Traits {
    /// Maintained by the cluster or by other clients.
    hidden: &'static [&'static str],
    /// See [`Assigned`].
    assigned: &'static [&'static str],
    /// A change replaces the object.
    pub(crate) fixed: &'static [&'static str],
    /// An imported object keeps these, and the fixed ones, if its configuration leaves them out.
    pub(crate) kept: &'static [&'static str],
}

const PLAIN: Traits = Traits { hidden: &[], assigned: &["project"], fixed: &["name", "project"], kept: &[] };

const fn traits(kind: Kind) -> Traits {
    match kind {
        Kind::Vm => Traits {
            hidden: &[
                "next",
                "addresses",
                "ignored",
                "boot_once",
                "uefi_reset",
                "tpm_reset",
                "enrol_keys",
                "last_ip",
            ],
            assigned: &["project", "arch", "nic.mac"],
            fixed: &[],
            kept: &["power", "machine", "uuid", "xml_metadata"],
        },
        Kind::Image => Traits {
            hidden: &["cloned_from"],
            assigned: &["project", "arch", "format", "sha256", "size_bytes"],
            fixed: &["name", "project", "source", "format", "sha256", "pool"],
            ..PLAIN
        },
        // Only a request for other data replaces a volume. The cluster refuses the other changes that it cannot make.
        Kind::Volume => Traits {
            hidden: &["upload"],
            fixed: &["image", "lun"],
            kept: &["host", "format", "linked", "sector_bytes"],
            ..PLAIN
        },
        Kind::Network => {
            Traits { hidden: &["xml"], assigned: &["project", "subnet"], kept: &["dhcp6"], ..PLAIN }
        }
        Kind::FloatingAddress => {
            Traits { assigned: &["project", "address"], fixed: &["name", "project", "address"], ..PLAIN }
        }
        Kind::Template => Traits { hidden: &["versions"], ..PLAIN },
        Kind::User => Traits { kept: &["vouched_by"], ..PLAIN },
        Kind::Binding => Traits { assigned: &[], fixed: &["name", "project", "role"], ..PLAIN },
        Kind::ApiToken => Traits {
            hidden: &["session", "parent"],
            assigned: &[],
            fixed: &["name", "user", "roles", "project", "ttl_s"],
            kept: &[],
        },
        _ => PLAIN,
    }
}

const MANAGED: [Kind; 10] = [
    Kind::Vm,
    Kind::Image,
    Kind::Volume,
    Kind::Network,
    Kind::SecurityGroup,
    Kind::FloatingAddress,
    Kind::Project,
    Kind::User,
    Kind::Role,
    Kind::Binding,
];
const ONLY_READ: [Kind; 3] = [Kind::Template, Kind::Pool, Kind::Host];

/// A type of resource or data source.
#[derive(Debug)]
pub(crate) struct Resource {
    /// For a part, that of its parent.
    pub(crate) kind: Kind,
    pub(crate) part: Option<Part>,
    pub(crate) block: Block,
    pub(crate) traits: Traits,
}

pub(crate) type Catalog = BTreeMap<String, Resource>;

pub(crate) static RESOURCES: LazyLock<Catalog> = LazyLock::new(|| {
    let others = [
        ("dunlin_api_token", api_token()),
        ("dunlin_security_group_rule", rule()),
        ("dunlin_volume_attachment", attachment()),
        ("dunlin_backup_schedule", schedule()),
    ];
    let others = others.map(|(name, resource)| (name.to_owned(), resource));
    MANAGED.into_iter().map(|kind| (type_name(kind), resource(kind))).chain(others).collect()
});

pub(crate) static DATA_SOURCES: LazyLock<Catalog> = LazyLock::new(|| {
    let both = |kind| {
        [
            (type_name(kind), data_source(kind)),
            (format!("dunlin_{}", kind.facts().path.replace('-', "_")), listing(kind)),
        ]
    };
    MANAGED.into_iter().chain(ONLY_READ).flat_map(both).collect()
});

pub(crate) fn settings() -> Block {
    Block(vec![
        Field::new("context", Type::Text, Optional, "Context of the command line. Default: the current one."),
        Field::new(
            "endpoints",
            texts(),
            Optional,
            "Controllers. Default: DUNLIN_ENDPOINT, or those of the context.",
        ),
        Field::new(
            "token",
            Type::Secret,
            Optional,
            "API token. Default: DUNLIN_API_TOKEN, or the context's identity.",
        ),
        Field::new(
            "authority",
            Type::Text,
            Optional,
            "Fingerprint of the cluster's authority, to connect without a context. Default: DUNLIN_AUTHORITY.",
        ),
        Field::new("project", Type::Text, Optional, "Project to work in. Default: DUNLIN_PROJECT."),
        Field::new(
            "timeout_s",
            Type::Number,
            Optional,
            "How long to wait for a VM to start, change or go. Default: 600.",
        ),
    ])
}

pub(crate) fn type_name(kind: Kind) -> String {
    format!("dunlin_{}", kind.noun().to_lowercase().replace(' ', "_"))
}

fn texts() -> Type {
    Type::List(Type::Text.into())
}

/// What a resource and its data source share.
fn object(kind: Kind) -> Resource {
    let traits = traits(kind);
    let mut block = derive::block(kind, "spec", traits.hidden);
    if let Some(project) =
        find(&mut block, "project").filter(|_| kind.is_namespaced() && kind != Kind::ApiToken)
    {
        project.default = default_project().as_str().into();
    }
    block.0.extend([
        Field::new("id", Type::Text, Output, "The name, by which other objects refer to this one."),
        Field::new("uid", Type::Text, Output, "UID of the object."),
        Field::new("name", Type::Text, Required, "Name of the object."),
        Field::new("labels", Type::Map(Type::Text.into()), Optional, "Labels, for selectors."),
    ]);
    match kind {
        Kind::Vm => block.0.extend([
            Field::new("addresses", texts(), Output, "IP addresses, in the order of the NICs."),
            Field::new("address", Type::Text, Output, "The first of the addresses."),
        ]),
        Kind::Template => {
            block.0.push(Field::new("latest_version", Type::Number, Output, "Number of the latest version."));
        }
        _ => {}
    }
    Resource { kind, part: None, block, traits }
}

fn resource(kind: Kind) -> Resource {
    let mut resource = object(kind);
    for path in resource.traits.assigned {
        find(&mut resource.block, path).into_iter().for_each(|field| field.role = Assigned);
    }
    if kind == Kind::Vm {
        resource.block.0.extend([
            Field::new(
                "template",
                Type::Text,
                Optional,
                "NAME or NAME:VERSION of a template, for all that is not set here.",
            ),
            Field::new("wait_for_start", Type::Bool, Optional, "Wait until the VM runs. Default: true."),
            Field::new("allow_reboot", Type::Bool, Optional, "Reboot the VM if a change needs that."),
            Field::new("wait_for_address", Type::Bool, Optional, "Wait until the running VM has an address."),
            timeouts::field(),
        ]);
    }
    if kind == Kind::User {
        resource.block.0.push(Field::new(
            "password",
            Type::Secret,
            Optional,
            "Set whenever it changes here.",
        ));
    }
    resource
}

fn api_token() -> Resource {
    let mut token = object(Kind::ApiToken);
    token.block.0.retain(|field| field.name != "labels");
    for (name, role) in [("user", Required), ("expires", Output)] {
        find(&mut token.block, name).into_iter().for_each(|field| field.role = role);
    }
    token.block.0.extend([
        Field::new(
            "ttl_s",
            Type::Number,
            Optional,
            "Seconds until it expires, up to 366 days. Default: 30 days.",
        ),
        Field::new("token", Type::Secret, Output, "The token itself."),
    ]);
    token
}

/// A resource with the fields of one item of a list or map in its parent's spec.
fn part(part: Part, collection: &str, fixed: &'static [&'static str]) -> Resource {
    let (kind, parent) = part.parent();
    let mut block = derive::item(kind, collection);
    block.0.extend([
        Field::new("id", Type::Text, Output, "What tells it from the other parts of its object."),
        Field::new(parent, Type::Text, Required, "The object that it belongs to."),
    ]);
    Resource { kind, part: Some(part), block, traits: Traits { fixed, ..PLAIN } }
}

fn rule() -> Resource {
    let fixed =
        &["security_group_uid", "direction", "protocol", "protocol_number", "ports", "group", "subnet"];
    part(Part::Rule, "rules", fixed)
}

fn attachment() -> Resource {
    let fixed = &["vm_uid", "volume_uid", "name", "bus", "read_only", "serial"];
    let mut attachment = part(Part::Attachment, "disks", fixed);
    attachment.block.0.retain(|field| ["id", "limits"].iter().chain(fixed).any(|name| *name == field.name));
    attachment.block.0.extend([
        Field::new("volume_uid", Type::Text, Required, "The volume."),
        Field::new("hot_unplug", Type::Bool, Optional, "Detach it without shutting the guest down."),
        timeouts::field(),
    ]);
    attachment
}

fn schedule() -> Resource {
    let mut schedule = part(Part::Schedule, "schedules", &["pool", "name"]);
    schedule.block.0.push(Field::new("name", Type::Text, Required, "Its name in the pool."));
    schedule
}

fn data_source(kind: Kind) -> Resource {
    let mut source = object(kind);
    for field in &mut source.block.0 {
        field.role = match field.name.as_str() {
            "name" => Required,
            "project" if kind.is_namespaced() => Optional,
            "pool" if kind == Kind::Volume => Optional,
            _ => Output,
        };
    }
    let status = Type::Block(derive::block(kind, "status", &["built", "chosen"]));
    source.block.0.push(Field::new("status", status, Output, "What the cluster reports."));
    source
}

fn listing(kind: Kind) -> Resource {
    let block = Block(vec![
        Field::new("label_selector", Type::Text, Optional, "For example app=web."),
        Field::new("field_selector", Type::Text, Optional, "For example status.phase=Running."),
        Field::new("names", texts(), Output, "Names of the objects that match."),
    ]);
    Resource { kind, part: None, block, traits: PLAIN }
}

fn find<'a>(block: &'a mut Block, path: &str) -> Option<&'a mut Field> {
    let Some((outer, rest)) = path.split_once('.') else {
        return block.0.iter_mut().find(|field| field.name == path);
    };
    let Type::Blocks(inner) = &mut find(block, outer)?.of else { return None };
    find(inner, rest)
}
