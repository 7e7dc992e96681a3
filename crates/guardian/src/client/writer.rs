//! The sending end of the socket.
//!
//! Each write wakes the guardian, so a task writes the frames that wait together. But that task runs on another thread than
//! the actors, so a caller can also write by itself.

use std::{
    io,
    sync::{Arc, Mutex, MutexGuard},
};

use tokio::{net::unix::OwnedWriteHalf, sync::mpsc};

/// Sends frames in order. Dropping it closes the socket once all are sent.
#[derive(Debug)]
pub(super) struct FrameWriter {
    socket: Arc<BufferedSocket>,
    wake_task: mpsc::Sender<()>,
}

#[derive(Debug)]
struct BufferedSocket {
    socket: OwnedWriteHalf,
    /// Unbounded: the guardian always reads, and callers wait for their responses.
    unwritten: Mutex<Vec<u8>>,
}

impl FrameWriter {
    pub(super) fn start(socket: OwnedWriteHalf) -> Self {
        let socket = Arc::new(BufferedSocket { socket, unwritten: Mutex::default() });
        let (wake_task, wakes) = mpsc::channel(1);
        tokio::spawn(Arc::clone(&socket).write_when_woken(wakes));
        Self { socket, wake_task }
    }

    /// Leaves the frame to the task.
    pub(super) fn queue(&self, frame: &[u8]) {
        self.socket.unwritten().extend(frame);
        self.wake_task();
    }

    /// Writes the frame on this thread, as far as the socket has room.
    pub(super) fn write(&self, frame: &[u8]) {
        self.socket.unwritten().extend(frame);
        if self.socket.try_flush().is_err() {
            self.wake_task();
        }
    }

    fn wake_task(&self) {
        // It fails only if a wake-up is pending already.
        let _ = self.wake_task.try_send(());
    }
}

impl BufferedSocket {
    async fn write_when_woken(self: Arc<Self>, mut wakes: mpsc::Receiver<()>) {
        while wakes.recv().await.is_some() {
            if self.flush().await.is_err() {
                // The reader sees the end of the socket and reports it.
                self.unwritten().clear();
            }
        }
    }

    async fn flush(&self) -> io::Result<()> {
        loop {
            match self.try_flush() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.socket.writable().await?,
                flushed => return flushed,
            }
        }
    }

    fn try_flush(&self) -> io::Result<()> {
        let mut unwritten = self.unwritten();
        while !unwritten.is_empty() {
            let written = self.socket.try_write(&unwritten)?;
            unwritten.drain(..written);
        }
        unwritten.shrink_to_fit();
        Ok(())
    }

    fn unwritten(&self) -> MutexGuard<'_, Vec<u8>> {
        self.unwritten.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use tokio::{io::AsyncReadExt, net::UnixStream};

    use super::*;

    #[tokio::test]
    async fn frames_keep_their_order_when_the_socket_is_full_and_all_are_sent_before_it_closes() {
        let (near, mut far) = UnixStream::pair().unwrap();
        near.writable().await.unwrap();
        let (_reader, socket) = near.into_split();
        let writer = FrameWriter::start(socket);
        let frames = [vec![1], vec![2; 1 << 20], vec![3], vec![4]];
        for pair in frames.chunks(2) {
            writer.queue(&pair[0]);
            writer.write(&pair[1]);
        }
        drop(writer);
        let mut received = Vec::new();
        far.read_to_end(&mut received).await.unwrap();
        assert!(received == frames.concat());
    }
}
