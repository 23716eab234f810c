//! Fencing tokens, for fenced locks and elections.
//!
//! [`token`] explains why tokens increase. The [`marker`] shows whether a node still has its data, and
//! [`recovery`] lets it vote again after a loss, above a [`floor`].
//!
//! Clients propose tokens from their clocks, because asking for the largest one would cost a round trip.
//! Nodes accept only increasing tokens, so a wrong clock cannot change the order.
//!
//! Any client can readmit a node that has lost data, because choosing one would need a lock. The node stores
//! when its wait began, because a cron job ends before the wait does. The uptime would not do: it shows
//! neither a flush nor a moved hash slot.
//!
//! A node refuses a proposal that jumps to more than ten minutes ahead of its clock. So if too few nodes know
//! the largest token, new ones start at that lead, above all earlier ones. From there, they grow in small
//! steps, which a node always accepts. The lead is no reserve against wrong clocks, because earlier tokens
//! can have the same lead.
//!
//! A change of servers pauses elections, which avoids joint consensus. `reconfigure` does not raise the
//! tokens, because one fast clock could then block a healthy quorum.

pub mod floor;
mod foreign;
pub mod marker;
pub mod recovery;
pub mod token;
