//! The options of `pool create` and `pool set` for S3 buckets.

use std::path::{Path, PathBuf};

use clap::Args;
use dunlin_model::s3::S3Bucket;
use dunlin_model::{Invalid, Secret, Shared, Timestamp};

use crate::args::on_off;
use crate::failure::Failure;

#[derive(Debug, Default, PartialEq, Args)]
pub(super) struct BucketArgs {
    /// Access key ID for the S3 bucket
    #[arg(long, value_name = "ID", requires = "secret_key_file")]
    access_key: Option<String>,
    /// File containing the secret access key
    #[arg(long, value_name = "FILE")]
    secret_key_file: Option<PathBuf>,
    /// Region of the S3 bucket [default: from an AWS, Backblaze or Wasabi endpoint, otherwise us-east-1]
    #[arg(long)]
    region: Option<String>,
    /// PEM file with the S3 server's certificate or its CA [default: the CAs that each host trusts]
    #[arg(long, value_name = "FILE")]
    s3_ca_file: Option<PathBuf>,
    /// Address the S3 bucket as BUCKET.HOST instead of HOST/BUCKET
    #[arg(long, value_name = "on|off", value_parser = on_off, num_args = 0..=1, default_missing_value = "on")]
    virtual_hosted: Option<bool>,
    /// Lock each new backup for at least so many days, in which nobody can delete it; 0 for no lock. The bucket must have object lock
    #[arg(long, value_name = "DAYS")]
    lock_days: Option<u32>,
    /// Read a followed bucket as it was at this time, e.g. 2027-01-31T18:00:00Z
    #[arg(long, value_name = "TIME", value_parser = crate::args::time)]
    as_of: Option<Timestamp>,
}

impl BucketArgs {
    /// The `stored` bucket with these options, at the `location` of `--s3`. None: no option was given.
    pub(super) fn bucket(
        &self,
        location: Option<&S3Bucket>,
        stored: Option<&S3Bucket>,
    ) -> Result<Option<Shared<S3Bucket>>, Failure> {
        if location.is_none() && *self == Self::default() {
            return Ok(None);
        }
        let missing = || {
            Invalid::new(
                "--s3",
                "is missing, and these options apply only to S3 pools",
                "the URL of a bucket",
            )
        };
        let S3Bucket { endpoint, bucket, prefix, .. } = location.or(stored).ok_or_else(missing)?.clone();
        if stored.is_none() && self.access_key.is_none() {
            return Err(Invalid::new(
                "--access-key",
                "is missing",
                "an access key ID, and --secret-key-file",
            )
            .into());
        }
        let before = stored.cloned().unwrap_or_default();
        let content = |file: &Option<PathBuf>| file.as_deref().map(read_trimmed).transpose();
        Ok(Some(Shared::from(S3Bucket {
            endpoint,
            bucket,
            prefix,
            region: self.region.as_deref().map_or(before.region, |region| region.trim().to_owned()),
            virtual_hosted: self.virtual_hosted.unwrap_or(before.virtual_hosted),
            ca: content(&self.s3_ca_file)?.unwrap_or(before.ca),
            access_key: self.access_key.as_deref().map_or(before.access_key, |id| Secret::new(id.trim())),
            secret_key: content(&self.secret_key_file)?.map_or(before.secret_key, Secret::new),
            lock_days: self.lock_days.or(before.lock_days).filter(|days| *days > 0),
            as_of: self.as_of.or(before.as_of),
        })))
    }
}

pub(super) fn read_trimmed(file: &Path) -> Result<String, Failure> {
    let bytes = std::fs::read(file).map_err(Failure::io(format!("reading {}", file.display())))?;
    Ok(crate::text::clean(bytes, &file.display().to_string())?.trim().to_owned())
}
