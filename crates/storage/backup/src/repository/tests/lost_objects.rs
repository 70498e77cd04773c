//! Objects that the repository loses while the server still has their data.

use super::*;

#[tokio::test]
async fn a_lost_or_truncated_pack_is_found_and_a_new_timeline_has_its_data() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::new("0000000a", directory.path()).await;
    server.write(0, b"old rows").await;
    let mut follower = server.follow().await;
    advance(&mut follower).await;
    server.write(0, b"new rows").await;
    let moment = advance(&mut follower).await.moment;
    drop(follower);
    server.repository.check_moment(&moment).await.unwrap();

    let pack = fs::read_dir(directory.path().join("changes")).unwrap().next().unwrap().unwrap().path();
    fs::write(&pack, "short").unwrap();
    assert_error(server.repository.check_moment(&moment).await, "is missing or has another size");
    fs::remove_file(&pack).unwrap();
    // Another process has to read the moments.
    let other = open(directory.path(), server.state.path(), &[1]);
    assert_error(other.check_moment(&moment).await, pack.file_name().unwrap().to_str().unwrap());

    let mut follower = server.follow().await;
    let repaired = advance(&mut follower).await.moment;
    server.repository.check_moment(&repaired).await.unwrap();
    assert_eq!(server.repository.plan_restore().await.unwrap().id, repaired);
    assert_eq!(server.restore(&repaired).await, b"new rows");
}
