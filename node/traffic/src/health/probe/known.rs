//! Moves the bytes of a [`Conversation`] in a server's own protocol.

use std::io;
use std::sync::atomic::{AtomicU8, Ordering};

use cygnet_config::model::{ProtocolCheck, ServerProtocol};
use openssl::rand::rand_bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UdpSocket;
use tokio::task::spawn_blocking;

use super::{
    ANSWER, Addresses, Failure, GREETING, Memory, READ_BYTES, Stream, Target, connect, part, reach, read,
    secure, secure_leniently, send, upstream,
};
use crate::health::protocol::{Conversation, Session, Step, Stretch, Well};
use crate::plan::Start;

pub(super) async fn ask(
    asked: &ProtocolCheck,
    target: &Target,
    start: Start,
    stage: &AtomicU8,
) -> Result<Well, Failure> {
    if asked.datagrams {
        stage.store(ANSWER, Ordering::Relaxed);
        return ask_in_datagrams(&upstream(target, start)?, asked, target).await;
    }
    if let Some(reason) = target.memory.backoff() {
        return Err(Failure::Server(reason));
    }
    let wants_tls = asked.protocol.negotiates_tls() && target.tls.is_some() && target.check.tls.is_some();
    // An error in our own settings must not break off a login.
    if let Some(Err(reason)) = &target.tls {
        return Err(Failure::Local(reason.to_string()));
    }
    let (stream, addresses) =
        if wants_tls { connect(target, start).await? } else { reach(target, start, stage).await? };
    stage.store(ANSWER, Ordering::Relaxed);
    if asked.protocol == ServerProtocol::Amqp {
        return hang_up(stream, asked).await.map(|()| Well::Serving);
    }
    let mut conversation = Conversation::new(asked, session(target, addresses, wants_tls)?);
    let result = speak(stream, &mut conversation, asked, target, stage).await;
    target.memory.set_redis(conversation.session().redis);
    match &conversation.session().mysql.failure {
        Some(first_reason) => Err(Failure::Server(first_reason.clone())),
        None => result,
    }
}

/// This node cannot do its part of a login.
fn unable(error: impl std::fmt::Display) -> Failure {
    Failure::Local(format!("the login cannot be made: {error}"))
}

fn session(target: &Target, addresses: Addresses, wants_tls: bool) -> Result<Session, Failure> {
    let mut random = [0; 16];
    rand_bytes(&mut random).map_err(unable)?;
    Ok(Session {
        password: target.password.clone(),
        wants_tls,
        is_private: target.tls.is_some() && !wants_tls,
        nonce: format!("{:032x}", u128::from_ne_bytes(random)),
        addresses,
        redis: target.memory.redis(),
        ..Session::default()
    })
}

async fn speak(
    mut stream: Stream,
    conversation: &mut Conversation<'_>,
    asked: &ProtocolCheck,
    target: &Target,
    stage: &AtomicU8,
) -> Result<Well, Failure> {
    let mut request = conversation.first();
    let mut buffer = [0; READ_BYTES];
    let verdict = loop {
        if !request.is_empty() {
            send(&mut stream, &request).await?;
        }
        let next = match read(&mut stream, &mut buffer).await? {
            0 => conversation.closed(),
            count => conversation.take(&buffer[..count]),
        };
        if conversation.is_in_greet_pause() {
            stage.store(GREETING, Ordering::Relaxed);
        }
        request = match next {
            Ok(Step::More) => Vec::new(),
            Ok(Step::Say(request, _)) => request,
            Ok(Step::Secure(request)) => {
                send(&mut stream, &request).await?;
                let distrust;
                (stream, distrust) = match asked.protocol {
                    ServerProtocol::MySql => secure_mysql(stream, target, stage).await?,
                    _ => (secure(stream, target, stage).await?, None),
                };
                conversation.secured(distrust)
            }
            Ok(Step::Stretch(work)) => {
                conversation.stretched(&key(&target.memory, work).await?).map_err(unable)?
            }
            Ok(Step::Well(well)) => break Ok(well),
            Err(unwell) => break Err(unwell.into()),
        };
    };
    // The verdict counts from now on, however long the server takes to close.
    tokio::spawn(part(stream, conversation.goodbye()));
    verdict
}

/// MySQL counts each failed handshake towards blocking this host. A bad certificate need not fail it; other causes are retried
/// less and less often.
async fn secure_mysql(
    stream: Stream,
    target: &Target,
    stage: &AtomicU8,
) -> Result<(Stream, Option<String>), Failure> {
    let secured = secure_leniently(stream, target, stage).await;
    match &secured {
        Err(Failure::Server(reason)) => target.memory.back_off(reason),
        _ => target.memory.end_backoff(),
    }
    secured
}

async fn key(memory: &Memory, stretch: Stretch) -> Result<[u8; 32], Failure> {
    if let Some(key) = memory.key(&stretch) {
        return Ok(key);
    }
    let work = spawn_blocking(move || stretch.run().map(|key| (stretch, key))).await;
    let (stretch, key) = work.map_err(unable)?.map_err(unable)?;
    memory.set_key(stretch, key);
    Ok(key)
}

/// Ends the connection without a word, and waits until the server ends it, too. RabbitMQ logs each client that says
/// anything, and takes one that says nothing for a health check. A program that hangs leaves the connection open.
async fn hang_up(mut stream: Stream, asked: &ProtocolCheck) -> Result<(), Failure> {
    let mut answer = [0; READ_BYTES];
    let ended = async {
        stream.shutdown().await?;
        stream.read(&mut answer).await
    };
    match ended.await {
        Ok(0) => Ok(()),
        Ok(count) => {
            Conversation::new(asked, Session::default()).take(&answer[..count])?;
            Ok(())
        }
        // RabbitMQ ends all its connections so.
        Err(error) if error.kind() == io::ErrorKind::ConnectionReset => Ok(()),
        Err(error) => Err(error.into()),
    }
}

async fn ask_in_datagrams(
    socket: &UdpSocket,
    asked: &ProtocolCheck,
    target: &Target,
) -> Result<Well, Failure> {
    let addresses = Some((socket.local_addr()?, socket.peer_addr()?));
    let mut conversation = Conversation::new(asked, session(target, addresses, false)?);
    socket.send(&conversation.first()).await?;
    let mut buffer = [0; READ_BYTES];
    loop {
        let count = socket.recv(&mut buffer).await?;
        match conversation.take(&buffer[..count])? {
            Step::Well(well) => return Ok(well),
            Step::Say(request, _) => drop(socket.send(&request).await?),
            Step::More | Step::Secure(_) | Step::Stretch(_) => {}
        }
    }
}
