//! The permanent key of a node.
//!
//! Other nodes know a node by this key alone, so it has no name and no date, and it never expires. A node
//! whose key is lost or leaked has to be replaced.

use std::{fs, io, path::Path, sync::Arc};

use capstan_model::cluster::members::KeyHash;
use capstan_os::DraftFile;
use ring::{
    digest::{SHA256, digest},
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair},
};
use rustls::{
    SignatureScheme,
    crypto::ring::sign::any_ecdsa_type,
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer},
    sign::CertifiedKey,
};

/// The key in the data directory, as PKCS#8 in DER.
pub(crate) const FILE: &str = "node.key";
/// Its name until it is complete.
const PART: &str = "node.key.part";

/// The permanent P-256 key by which other nodes identify this node.
#[derive(derive_more::Debug)]
// The private half stays out of logs.
#[debug("NodeKey({hash})")]
pub struct NodeKey {
    pkcs8: Vec<u8>,
    hash: KeyHash,
    /// The key, with its public half in place of a certificate.
    certified: Arc<CertifiedKey>,
}

impl NodeKey {
    /// Reads the node's key from the data directory. At the first start it creates the directory and the key.
    ///
    /// # Errors
    /// The file cannot be read or written, or has no key of this kind.
    pub fn load_or_create(data: &Path) -> io::Result<Self> {
        let path = data.join(FILE);
        let in_file = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        match fs::read(&path) {
            Ok(pkcs8) => Self::of(pkcs8).ok_or_else(|| {
                let reason = "not a P-256 key in PKCS#8: restore this file, or replace the node";
                in_file(io::Error::new(io::ErrorKind::InvalidData, reason))
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let key = Self::generate()?;
                write(data, key.pkcs8()).map_err(in_file)?;
                Ok(key)
            }
            Err(error) => Err(in_file(error)),
        }
    }

    /// A new key that is stored nowhere.
    ///
    /// # Errors
    /// The kernel has no random bits.
    pub fn generate() -> io::Result<Self> {
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &SystemRandom::new())
            .map_err(|_unspecified| io::Error::other("cannot create a key: the kernel has no random bits"))?;
        Ok(Self::of(pkcs8.as_ref().to_vec()).expect("a new key is valid"))
    }

    /// Identifies the key in the cluster.
    pub fn hash(&self) -> KeyHash {
        self.hash
    }

    /// The private key in DER.
    pub fn pkcs8(&self) -> &[u8] {
        &self.pkcs8
    }

    pub(crate) fn certified(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.certified)
    }

    /// Parses a private key in PKCS#8. `None` if it is not a P-256 key.
    fn of(pkcs8: Vec<u8>) -> Option<Self> {
        let signer = any_ecdsa_type(&PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(&pkcs8[..]))).ok()?;
        signer.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256])?;
        let public = signer.public_key()?.to_vec();
        let hash = hash_of(&public);
        let certified = Arc::new(CertifiedKey::new(vec![CertificateDer::from(public)], signer));
        Some(Self { pkcs8, hash, certified })
    }
}

/// The hash of a public key, which is a SubjectPublicKeyInfo in DER.
pub(crate) fn hash_of(public_key: &[u8]) -> KeyHash {
    KeyHash(digest(&SHA256, public_key).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// Writes the file in one step, readable by this user alone. It survives a power cut.
fn write(data: &Path, pkcs8: &[u8]) -> io::Result<()> {
    fs::create_dir_all(data)?;
    DraftFile::create(data.join(PART), 0o600, pkcs8)?.commit(&data.join(FILE))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_node_keeps_its_key() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        let key = NodeKey::load_or_create(&data).unwrap();
        let again = NodeKey::load_or_create(&data).unwrap();
        assert_eq!((again.hash(), again.pkcs8()), (key.hash(), key.pkcs8()));
        assert_ne!(NodeKey::generate().unwrap().hash(), key.hash());
        let mode = fs::metadata(data.join(FILE)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let files: Vec<_> = fs::read_dir(&data).unwrap().map(|file| file.unwrap().file_name()).collect();
        assert_eq!(files, [FILE]);
    }

    #[test]
    fn an_interrupted_first_start_leaves_no_half_key() {
        let data = tempfile::tempdir().unwrap();
        fs::write(data.path().join(PART), "half").unwrap();
        let key = NodeKey::load_or_create(data.path()).unwrap();
        assert_eq!(fs::read(data.path().join(FILE)).unwrap(), key.pkcs8());
        assert!(!data.path().join(PART).exists());
    }

    #[test]
    fn a_damaged_key_is_never_replaced() {
        let data = tempfile::tempdir().unwrap();
        let path = data.path().join(FILE);
        let mut damaged = NodeKey::generate().unwrap().pkcs8().to_vec();
        *damaged.last_mut().unwrap() ^= 1;
        for content in [b"".to_vec(), b"-----BEGIN PRIVATE KEY-----".to_vec(), damaged] {
            fs::write(&path, &content).unwrap();
            let error = NodeKey::load_or_create(data.path()).unwrap_err().to_string();
            assert!(error.contains("node.key: not a P-256 key"), "{error}");
            assert_eq!(fs::read(&path).unwrap(), content);
        }
    }

    #[test]
    fn the_hash_is_that_of_the_public_key_in_der() {
        // The start of every P-256 key: its algorithm, its curve, and the kind of its point.
        const START: &[u8] = b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\
                               \x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00\x04";
        let key = NodeKey::generate().unwrap();
        let certified = key.certified();
        let public: &[u8] = &certified.cert[0];
        assert!(public.starts_with(START) && public.len() == 91, "{public:02x?}");
        assert_eq!(hash_of(public), key.hash());
    }
}
