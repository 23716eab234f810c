// The rules for this code are in docs/recipes.md#locking-around-a-sql-transaction
// `Client` is `tokio_postgres::Client`.

use redlock_quorum::Redlock;

type Error = Box<dyn std::error::Error + Send + Sync>;

const LIMIT_PAUSE: &str = "SET LOCAL idle_in_transaction_session_timeout = '5s'";
const CLAIM: &str = "UPDATE account SET token = $1 WHERE id = $2 AND token <= $1";
const RECORD: &str = "INSERT INTO payment (request_id) VALUES ($1) ON CONFLICT DO NOTHING";
const DEBIT: &str = "UPDATE account SET cents = cents - $1 WHERE id = $2";

/// After an error, the payment may be made: call again with the same `request_id`.
async fn pay(
    redlock: &Redlock,
    db: &mut Client,
    request_id: &str,
    account: i64,
    cents: i64,
) -> Result<(), Error> {
    let mutex = redlock.fenced_mutex(format!("account/{account}"));
    let payment = mutex.run_to_end(async |_lock, token| {
        let token = i64::try_from(token.as_u64())?;
        let transaction = db.transaction().await?;
        transaction.execute(LIMIT_PAUSE, &[]).await?;
        if transaction.execute(CLAIM, &[&token, &account]).await? == 0 {
            return Err("no such account, or a newer holder has claimed it".into());
        }
        let is_new = transaction.execute(RECORD, &[&request_id]).await? == 1;
        if is_new {
            transaction.execute(DEBIT, &[&cents, &account]).await?;
        }
        Ok(transaction.commit().await?)
    });
    payment.await?.into_inner() // a commit counts, even if the lock was lost
}
