//! `/cluster/v1/backup`: a backup of the cluster, sent while the node reads it from a snapshot.

use std::io;

use bytes::Bytes;
use capstan_model::auth::Operation;
use capstan_raft_store::{backup::Backup, handle::Consistency};
use tokio::sync::mpsc::Receiver;

use crate::{
    context::{Context, streams::OpenStream},
    http::{
        error::{ApiError, InputError},
        query,
        request::RequestHead,
        response::{self, Pieces, Response, StreamError, at_index},
    },
};

/// Streams a backup of the cluster. After an error the connection breaks, so that the client cannot mistake a partial
/// backup for a whole one.
pub(crate) async fn save(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let consistency = consistency(head.query)?;
    let with_keys = !query::bare_flag(head.query, "without_keys")?;
    let open = api.open_stream(head)?;
    let keys = api.parts.secret_keys.for_backup(&api.parts.cluster, with_keys);
    let Backup { header, pieces } = api.parts.cluster.backup_with(consistency, keys).await?;
    let pieces = Pieces::unfold(Reader { open, pieces }, Reader::piece);
    Ok(at_index(response::in_pieces(response::OCTETS, pieces), header.index))
}

/// Reads the parameter `stale`. The setting `read_consistency` does not apply: a backup has every write
/// unless its caller gives that up.
fn consistency(query: &str) -> Result<Consistency, InputError> {
    Ok(if query::bare_flag(query, "stale")? { Consistency::Stale } else { Consistency::Linearizable })
}

struct Reader {
    open: OpenStream,
    pieces: Receiver<io::Result<Bytes>>,
}

impl Reader {
    /// The next piece; `None` at the end.
    async fn piece(mut self) -> Result<Option<(Bytes, Self)>, StreamError> {
        let piece = self.pieces.recv().await.transpose().map_err(StreamError::Backup)?;
        // A node that stops ends the pieces early, and that must not look like the end of the backup.
        self.open.recheck_role_and_shutdown(Operation::Administer)?;
        Ok(piece.map(|piece| (piece, self)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_caller_can_give_up_the_newest_writes() {
        for query in ["stale", "stale=true", "a=b&stale="] {
            assert_eq!(consistency(query).unwrap(), Consistency::Stale, "{query}");
        }
        for query in ["", "stale=false", "consistency=stale"] {
            assert_eq!(consistency(query).unwrap(), Consistency::Linearizable, "{query}");
        }
        assert!(matches!(consistency("stale=1"), Err(InputError::Query { .. })));
    }
}
