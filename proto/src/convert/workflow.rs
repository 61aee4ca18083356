//! Conversions of the requests for workflows.

use dunlin_model::Invalid;
use dunlin_model::workflow as model;

use super::{Wire, missing, read};
use crate::v1;

records!(NewClone { vm, quiesce });

records!(NewTemplate { name, project, pool, quiesce, without_disks, description });

records!(NewImage { name, snapshot, disk, pool, project, labels });

records!(ImageImport { name, url, sha256, format, arch, pool, labels });

records!(VolumeCopy { name, pool, host, project });

records!(VolumeAdoption { name, rbd_image, project });

records!(Actor { name, user, roles, project });
