//! Elements of a descriptor or of a response, whose names are compared without namespace and letter case.

use std::str::FromStr;

use dunlin_model::Invalid;
use roxmltree::Node;

use crate::text;

/// An element.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Element<'a>(Node<'a, 'a>);

impl<'a> Element<'a> {
    pub(crate) const fn new(node: Node<'a, 'a>) -> Self {
        Self(node)
    }

    /// Its name. OVF 0.9, which oVirt still writes, has it as the type of a `Section` or `Content`: `xsi:type="ovf:DiskSection_Type"`.
    pub(crate) fn name(self) -> &'a str {
        let name = self.0.tag_name().name();
        let typed = || self.attribute("type")?.rsplit(':').next()?.strip_suffix("_Type");
        if matches!(name, "Section" | "Content") { typed().unwrap_or(name) } else { name }
    }

    pub(crate) fn is(self, name: &str) -> bool {
        self.name().eq_ignore_ascii_case(name)
    }

    /// None also if it is empty.
    pub(crate) fn attribute(self, name: &str) -> Option<&'a str> {
        let found = self.0.attributes().find(|attribute| attribute.name().eq_ignore_ascii_case(name));
        found.map(|attribute| attribute.value().trim()).filter(|value| !value.is_empty())
    }

    pub(crate) fn parent(self) -> Option<Self> {
        self.0.parent_element().map(Self)
    }

    pub(crate) fn children(self) -> impl Iterator<Item = Self> {
        self.0.children().filter(Node::is_element).map(Self)
    }

    pub(crate) fn descendants(self) -> impl Iterator<Item = Self> {
        self.0.descendants().filter(Node::is_element).map(Self)
    }

    pub(crate) fn all(self, name: &'static str) -> impl Iterator<Item = Self> {
        self.children().filter(move |child| child.is(name))
    }

    pub(crate) fn child(self, name: &'static str) -> Option<Self> {
        self.all(name).next()
    }

    /// The descendant at a path such as `cpu/topology`.
    pub(crate) fn at(self, path: &'static str) -> Option<Self> {
        path.split('/').try_fold(self, Self::child)
    }

    /// None also if it is empty.
    pub(crate) fn text(self) -> Option<&'a str> {
        self.0.text().map(str::trim).filter(|text| !text.is_empty())
    }

    /// The text of the descendant at a path.
    pub(crate) fn value(self, path: &'static str) -> Option<&'a str> {
        self.at(path)?.text()
    }

    /// The number in a child.
    pub(crate) fn number<T: FromStr>(self, name: &'static str) -> Result<Option<T>, Invalid> {
        let number = self.value(name).map(|value| text::number("", value)).transpose();
        number.map_err(|e| self.at(name).unwrap_or(self).invalid(e.problem, e.allowed))
    }

    /// A setting in the form `<Config key="KEY" value="VALUE"/>`, as VMware and Dunlin write theirs.
    pub(crate) fn config(self, key: &str) -> Option<&'a str> {
        let has_key =
            |config: &Self| config.attribute("key").is_some_and(|its| its.eq_ignore_ascii_case(key));
        self.all("Config").chain(self.all("ExtraConfig")).find(has_key)?.attribute("value")
    }

    /// An error about this element, with its line.
    pub(crate) fn invalid(self, problem: impl Into<String>, allowed: impl Into<String>) -> Invalid {
        let line = self.0.document().text_pos_at(self.0.range().start).row;
        Invalid::new(format!("<{}> in line {line}", self.name()), problem, allowed)
    }

    /// A quantity in bytes. `units` is a programmatic unit of DSP0004, such as `byte * 2^20`, or a name, such as `MegaBytes`.
    pub(crate) fn bytes(self, quantity: u64, units: &str) -> Result<u64, Invalid> {
        let compact = units.to_lowercase().replace(char::is_whitespace, "");
        let factor = match compact.split_once('*') {
            Some(("byte" | "bytes", factor)) => {
                let (base, exponent) = factor.split_once('^').unwrap_or((factor, "1"));
                base.parse::<u64>()
                    .ok()
                    .zip(exponent.parse().ok())
                    .and_then(|(base, exponent)| base.checked_pow(exponent))
            }
            _ => match compact.trim_end_matches('s') {
                "byte" => Some(1),
                "kilobyte" | "kb" | "kib" => Some(1 << 10),
                "megabyte" | "mb" | "mib" => Some(1 << 20),
                "gigabyte" | "gb" | "gib" => Some(1 << 30),
                _ => None,
            },
        };
        let bytes = factor.and_then(|factor| quantity.checked_mul(factor));
        bytes.ok_or_else(|| {
            self.invalid(format!("{quantity} {units} is not a size"), "units such as byte * 2^20")
        })
    }
}
