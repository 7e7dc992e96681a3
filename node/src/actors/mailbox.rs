//! Sends messages to actors whose mailbox may be full.

use actix::{Actor, Addr, Context, Handler, Message, dev::ToEnvelope, prelude::SendError};

/// Whether a message was not delivered because the mailbox is full. The sender repeats it at its next poll.
pub(super) fn is_full<M>(sent: &Result<(), SendError<M>>) -> bool {
    matches!(sent, Err(SendError::Full(_)))
}

/// Sends a message that must not be lost. If the mailbox is full, a task waits for room, and the caller
/// continues.
///
/// Use it only for changes and ends of tries, and for the last message to a sequence: the number of running
/// tries bounds these.
pub(super) fn deliver<A, M>(to: &Addr<A>, message: M)
where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: Message + Send + 'static,
    M::Result: Send,
    A::Context: ToEnvelope<A, M>,
{
    if let Err(SendError::Full(message)) = to.try_send(message) {
        let to = to.clone();
        actix::spawn(async move {
            // If the actor is gone, the next one finds its tries in the register.
            drop(to.send(message).await);
        });
    }
}
