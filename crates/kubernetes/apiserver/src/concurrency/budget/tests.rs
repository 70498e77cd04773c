use super::*;
use api::account::new_account_id;

const MIB: u64 = 1 << 20;

fn account(seed: &str) -> String {
    new_account_id(seed)
}

#[test]
fn the_shares_add_up_to_the_limit() {
    assert_eq!(Purpose::ALL.map(|purpose| purpose.share(512 * MIB)).iter().sum::<u64>(), 512 * MIB);
}

#[tokio::test]
async fn a_full_share_affects_no_other_share_or_account() {
    let (budgets, alice, bob) = (Budgets::default(), account("alice"), account("bob"));
    let full = budgets.charge(&alice, Purpose::Compiled, 64 * MIB).unwrap();
    let error = budgets.charge(&alice, Purpose::Compiled, 1).unwrap_err();
    assert_eq!(error.code, 429);
    assert!(error.message.contains("policies (67108864 of 67108864 bytes in use"), "{error}");
    drop(budgets.charge(&alice, Purpose::Requests, MIB).unwrap());
    drop(budgets.charge(&bob, Purpose::Compiled, MIB).unwrap());
    drop(budgets.charge("root", Purpose::Compiled, u64::MAX).unwrap());
    drop(full);
    assert_eq!(budgets.total(Purpose::Compiled), 0);
}

#[tokio::test]
async fn large_responses_leave_room_for_small_ones() {
    let budget = Budgets::default().set_limit("alice", 8 * MIB);
    let oversized = budget.charge(Purpose::Responses, 3 * MIB).unwrap().attach(vec![0; 3 << 20].into());
    let slice = oversized.slice(..1);
    drop(oversized);
    assert_eq!(budget.charge(Purpose::Responses, 100_000).unwrap_err().code, 429);
    let small: Vec<Charge> = std::iter::from_fn(|| budget.charge(Purpose::Responses, 64 << 10).ok()).collect();
    assert_eq!(small.len(), 4);
    drop((slice, small));
    assert_eq!(budget.used(Purpose::Responses), 0);
}

#[tokio::test(start_paused = true)]
async fn a_charge_waits_for_a_refund() {
    let budget = Budgets::default().set_limit("alice", 8 * MIB);
    let held = budget.charge(Purpose::Watches, MIB).unwrap();
    let wait = |seconds| budget.charge_within(Purpose::Watches, MIB, Duration::from_secs(seconds));
    let refund = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        drop(held);
    };
    let (impatient, patient, ()) = tokio::join!(wait(1), wait(3), refund);
    assert_eq!((impatient.is_ok(), patient.is_ok()), (false, true));
}

#[tokio::test(start_paused = true)]
async fn only_idle_accounts_are_evicted() {
    let budgets = Budgets::default();
    let _held = budgets.set_limit("held", MIB).charge(Purpose::Compiled, 1).unwrap();
    budgets.set_limit("idle", MIB);
    tokio::time::advance(IDLE_TIMEOUT).await;
    budgets.sweep();
    assert!(budgets.0.accounts.lock().keys().eq(["held"]));
}
