//! Conversions of the results of a recovery from a storage pool.

use dunlin_model::Invalid;
use dunlin_model::recovery as model;

use super::{Wire, missing, read, refuse};
use crate::v1;

records!(Recovery { up_to, found, back, refused });

records!(FoundObject { kind, name, uid, size_mib, lacks, problem, project });

records!(RecoverOrder { pool, after });

records!(VmRecord { uid, name, labels, spec, project_identity, volumes, kept_in_pools, fills });

records!(VolumeRecord { uid, name, labels, spec, project_identity });

records!(ImageRecord { uid, name, labels, spec, project_identity });

records!(TemplateRecord { uid, name, labels, spec, project_identity, last_number });

records!(FoundTemplate { template, images });

records!(PoolFinds { after, up_to, finds, is_last });

oneofs!(PoolFind in pool_find {
    Vm "vm" (found),
    Volume "volume" (volume),
    Unknown "unknown" (unknown),
    Image "image" (image),
    Template "template" (found),
    UnknownImage "unknown_image" (unknown),
});

records!(FoundVm { vm, disks, volumes, firmware });

records!(FoundDisk { pool, size_mib });

records!(UnknownFind { uid, why });
