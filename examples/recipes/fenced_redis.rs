// The rules for this code are in docs/recipes.md#data-in-redis

use redis::aio::ConnectionLike;
use redlock_quorum::Redlock;

type Error = Box<dyn std::error::Error + Send + Sync>;

const CLAIM: &str = "
    if tonumber(redis.call('HGET', KEYS[1], 'token') or 0) > tonumber(ARGV[1]) then
        return redis.error_reply('STALE newer holder')
    end
    redis.call('HSET', KEYS[1], 'token', ARGV[1])
    return redis.call('HGET', KEYS[1], 'cents') or 0";
const WRITE: &str = "
    if redis.call('HGET', KEYS[1], 'token') ~= ARGV[1] then
        return redis.error_reply('STALE newer holder')
    end
    redis.call('HSET', KEYS[1], 'cents', ARGV[2])";

async fn withdraw(
    redlock: &Redlock,
    db: &mut impl ConnectionLike,
    key: &str,
    amount: i64,
) -> Result<(), Error> {
    let guard = redlock.fenced_mutex(key).acquire().await?;
    let token = guard.fencing_token().as_u64();
    let cents: i64 = redis::cmd("EVAL").arg((CLAIM, 1, key, token)).query_async(db).await?;
    Ok(redis::cmd("EVAL").arg((WRITE, 1, key, token, cents - amount)).exec_async(db).await?)
}
