//! A certificate authority that issues certificates with any period of validity.

use std::fs;
use std::ops::Range;
use std::time::SystemTime;

use libtest_mimic::Failed;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use super::TestCluster;

pub(crate) struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub(crate) fn new() -> Result<Authority, Failed> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Ok(Authority(CertifiedIssuer::self_signed(params, KeyPair::generate()?)?))
    }

    /// Writes a certificate of node 0 into a folder of the cluster.
    pub(crate) fn issue(
        &self,
        cluster: &TestCluster,
        folder: &str,
        valid: Range<SystemTime>,
    ) -> Result<(), Failed> {
        let mut params =
            CertificateParams::new([format!("node-0.{}", cluster.cluster().short_name())])?;
        (params.not_before, params.not_after) = (valid.start.into(), valid.end.into());
        let (key, folder) = (KeyPair::generate()?, cluster.path(folder));
        fs::create_dir_all(&folder)?;
        fs::write(folder.join("ca.crt"), self.0.pem())?;
        fs::write(folder.join("tls.crt"), params.signed_by(&key, &self.0)?.pem())?;
        Ok(fs::write(folder.join("tls.key"), key.serialize_pem())?)
    }
}
