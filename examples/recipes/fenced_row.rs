// The rules for this code are in docs/recipes.md#rejecting-late-writes
// `Database` is your SQL driver. Its `query_one` returns the only value of the result, and must fail if no row matches.

use redlock_quorum::Redlock;

type Error = Box<dyn std::error::Error + Send + Sync>;

const CLAIM: &str =
    "UPDATE account SET token = $1 WHERE id = $2 AND token <= $1 RETURNING cents";
const WRITE: &str =
    "UPDATE account SET cents = $1 WHERE id = $2 AND token = $3 RETURNING cents";

async fn withdraw(
    redlock: &Redlock,
    db: &Database,
    id: i64,
    amount: i64,
) -> Result<i64, Error> {
    let guard = redlock.fenced_mutex(format!("account/{id}")).acquire().await?;
    let token = i64::try_from(guard.fencing_token().as_u64())?;
    let cents = db.query_one(CLAIM, &[token, id]).await?;
    db.query_one(WRITE, &[cents - amount, id, token]).await
}
