//! Conversions of sources, of what they have, and of the remarks about imported VMs.

use dunlin_model::meta::validate_labels;
use dunlin_model::source::{self as model, Source, SourceSpec, SourceStatus};
use dunlin_model::{Invalid, Metadata, Resource};

use super::{Wire, missing, read, refuse};
use crate::v1;

records!(SourceSpec { product, url, user, password, fingerprint, map, pool });
choices!(SourceProduct { Vsphere, Ovirt });
records!([default] SourceStatus {});

objects! {
    Source SourceSpec SourceStatus SourceSpec::validate;
}

records!(SourceQuery { source, label_selector, project, plan });
records!(SourceSurvey { product, vms, plan });
records!(SourceVm { id, path, host, power, labels, name, cpus, mem_mib, disk_mib, problems, remarks });
choices!(SourcePower { On, Off, Suspended, Unknown });
records!(SourcePlan { fits, has_spare, waves, staying, pools });
records!(SourceWave { hosts, vms, has_spare });
records!(StayingHost { host, reason });
records!(SourcePoolNeed { pool, need_mib, left_mib });

mod remark {
    use dunlin_model::import_remark as model;

    use super::{Invalid, Wire, missing, read, refuse, v1};

    records!(ImportRemark { loss, subject, message });
    choices!(ImportLoss { Disk, Nic, Part, Change, Detail });
}

#[cfg(test)]
mod tests {
    #[test]
    fn sources_survive_the_wire() {
        crate::tests::survive(&[
            r#"{"kind": "Source", "metadata": METADATA, "spec": {"product": "ovirt", "url": "engine", "user": "u",
            "password": "p", "fingerprint": "abababababababababababababababababababababababababababababababab",
            "map": {"VM Network": "lan"}, "pool": "nas"}, "status": {}}"#,
        ]);
    }
}
