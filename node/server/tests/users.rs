//! ACL enforcement for commands, transactions, scripts and blocked clients, and ACL persistence.

use std::rc::Rc;

use quoris_commands::Server;

use crate::support::{Client, run_local, start_node, test_env, wait_until_blocked, with_node};

const NO_KEY: &str = "-NOPERM No permissions to access a key\r\n";
const NO_CHANNEL: &str = "-NOPERM No permissions to access a channel\r\n";

/// Creates user `al` with `rules`. Returns an admin connection and one authenticated as `al`.
async fn admin_and_user(server: &Rc<Server>, rules: &str) -> (Client, Client) {
    let (mut admin, mut al) = (Client::connect(server).await, Client::connect(server).await);
    admin.assert_reply(&format!("ACL SETUSER al on >pw {rules}"), "+OK\r\n").await;
    al.assert_reply("AUTH al pw", "+OK\r\n").await;
    (admin, al)
}

#[test]
fn auth_switches_user_only_with_correct_password() {
    with_node(&[], async |server| {
        let (mut admin, mut al) = admin_and_user(&server, "+acl|whoami +hello +reset").await;
        let wrong_password = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
        al.assert_reply("ACL WHOAMI", "$2\r\nal\r\n").await;
        al.assert_reply("AUTH al other", wrong_password).await;
        al.assert_reply("AUTH nobody pw", wrong_password).await;
        al.assert_reply("HELLO 2 AUTH al other", wrong_password).await;
        al.assert_reply("ACL WHOAMI", "$2\r\nal\r\n").await;
        al.assert_reply("RESET", "+RESET\r\n").await;
        al.assert_reply("ACL WHOAMI", "$7\r\ndefault\r\n").await;
        al.send(b"HELLO 2 AUTH al pw SETNAME x\r\nACL WHOAMI\r\n").await;
        while al.read_line().await != "al" {}

        // A disabled user cannot authenticate, but its existing connections continue.
        admin.assert_reply("ACL SETUSER al off", "+OK\r\n").await;
        admin.assert_reply("AUTH al pw", wrong_password).await;
        al.assert_reply("ACL WHOAMI", "$2\r\nal\r\n").await;

        admin.assert_reply("CONFIG SET requirepass master", "+OK\r\n").await;
        admin.assert_reply("PING", "+PONG\r\n").await;
        let mut new_client = Client::connect(&server).await;
        new_client.assert_reply("PING", "-NOAUTH Authentication required.\r\n").await;
        new_client.assert_reply("AUTH master", "+OK\r\n").await;
        admin.assert_reply("CONFIG SET requirepass \"\"", "+OK\r\n").await;
        Client::connect(&server).await.assert_reply("PING", "+PONG\r\n").await;
    });
}

#[test]
fn command_key_and_channel_permissions_are_enforced() {
    with_node(&[], async |server| {
        let rules = "~a* %R~r &ch +get +set +mget +publish +subscribe +sort +exec +multi";
        let (_, mut al) = admin_and_user(&server, rules).await;
        al.assert_reply("SET a 1", "+OK\r\n").await;
        al.assert_reply("GET r", "$-1\r\n").await;
        al.assert_reply("SET r 1", NO_KEY).await;
        al.assert_reply("MGET a b", NO_KEY).await;
        al.assert_reply("DEL a", "-NOPERM User al has no permissions to run the 'del' command\r\n")
            .await;
        let config = "-NOPERM User al has no permissions to run the 'config|get' command\r\n";
        al.assert_reply("CONFIG GET maxmemory", config).await;
        al.assert_reply("PUBLISH ch m", ":0\r\n").await;
        al.assert_reply("PUBLISH other m", NO_CHANNEL).await;
        al.assert_reply("SUBSCRIBE ch other", NO_CHANNEL).await;
        let sort_by_error =
            "-ERR BY option of SORT denied due to insufficient ACL permissions.\r\n";
        al.assert_reply("SORT ab BY w*", sort_by_error).await;
        al.assert_reply("SORT ab BY nothing", "*0\r\n").await;
        // An error after a pipelined write keeps its position.
        al.send(b"SET a 2\r\nGET b\r\nGET a\r\n").await;
        al.expect(&format!("+OK\r\n{NO_KEY}$1\r\n2\r\n")).await;
    });
}

#[test]
fn transaction_is_checked_at_queue_and_exec() {
    with_node(&[], async |server| {
        let (mut admin, mut al) = admin_and_user(&server, "~a +get +set +exec +multi +eval").await;
        al.assert_reply("MULTI", "+OK\r\n").await;
        al.assert_reply("GET b", NO_KEY).await;
        al.assert_reply("EXEC", "-EXECABORT Transaction discarded because of previous errors.\r\n")
            .await;
        let denied_at_exec = "-NOPERM ACLs rules changed between the moment the transaction was accumulated \
                     and the EXEC call. This command is no longer allowed for the following reason: \
                     no permission to execute the command or subcommand\r\n";
        for write in ["GET a", "SET a 1"] {
            admin.assert_reply("ACL SETUSER al +get +set", "+OK\r\n").await;
            al.send(format!("MULTI\r\nGET a\r\n{write}\r\n").as_bytes()).await;
            al.expect("+OK\r\n+QUEUED\r\n+QUEUED\r\n").await;
            admin.assert_reply("ACL SETUSER al -get", "+OK\r\n").await;
            let second = if write == "GET a" { denied_at_exec } else { "+OK\r\n" };
            al.assert_reply("EXEC", &format!("*2\r\n{denied_at_exec}{second}")).await;
        }
    });
}

#[test]
fn script_has_permissions_of_caller() {
    with_node(&[], async |server| {
        let rules = "~a +get +set +info +eval +eval_ro +multi +exec";
        let (mut admin, mut al) = admin_and_user(&server, rules).await;
        let denied = "-ERR ACL failure in script: No permissions to access a key";
        for eval in ["EVAL", "EVAL_RO"] {
            al.assert_reply(&format!("{eval} \"return redis.call('get', 'a')\" 0"), "$-1\r\n")
                .await;
            al.assert_reply(
                &format!("{eval} \"return redis.pcall('get', 'b')\" 0"),
                &format!("{denied}\r\n"),
            )
            .await;
        }
        let del = "EVAL \"return redis.pcall('del', 'a')\" 0";
        let no_del =
            "-ERR ACL failure in script: User al has no permissions to run the 'del' command\r\n";
        al.assert_reply(del, no_del).await;
        // Server commands, which run outside the engine, are checked too.
        let slowlog = "EVAL \"return redis.pcall('slowlog', 'len')\" 0";
        let no_slowlog = no_del.replace("'del'", "'slowlog|len'");
        al.assert_reply(slowlog, &no_slowlog).await;
        let commandlog = "EVAL \"return redis.pcall('commandlog', 'len', 'slow')\" 0";
        al.assert_reply(commandlog, &no_del.replace("'del'", "'commandlog|len'")).await;
        al.send(format!("MULTI\r\n{del}\r\nEXEC\r\n").as_bytes()).await;
        al.expect(&format!("+OK\r\n+QUEUED\r\n*1\r\n{no_del}")).await;

        // Scripts of different users in one log entry keep their own permissions.
        admin.send(format!("{del}\r\n").as_bytes()).await;
        al.send(format!("{del}\r\n").as_bytes()).await;
        admin.expect(":0\r\n").await;
        al.expect(no_del).await;
        admin.assert_reply(del, ":0\r\n").await;
        admin.send(b"ACL LOG 1\r\n").await;
        let mut log = String::new();
        while !log.contains("client-info") {
            log += &admin.read_line().await;
        }
        assert!(log.contains("lua") && log.contains("del"), "{log}");
    });
}

#[test]
fn blocked_client_is_rechecked_after_acl_change() {
    with_node(&[], async |server| {
        let (mut admin, mut al) = admin_and_user(&server, "~a ~b +blpop").await;
        al.send(b"BLPOP a b 0\r\n").await;
        wait_until_blocked(&server, 1).await;
        admin.assert_reply("ACL SETUSER al on", "+OK\r\n").await;
        wait_until_blocked(&server, 1).await;
        admin.assert_reply("ACL SETUSER al resetkeys ~a", "+OK\r\n").await;
        al.expect(NO_KEY).await;
        admin.assert_reply("RPUSH b 1", ":1\r\n").await;
        admin.assert_reply("LLEN b", ":1\r\n").await;
    });
}

#[test]
fn deleted_user_is_disconnected() {
    with_node(&[], async |server| {
        let (mut admin, al) = admin_and_user(&server, "+@all").await;
        let mut other = Client::connect(&server).await;
        other.assert_reply("AUTH al pw", "+OK\r\n").await;
        admin.assert_reply("CLIENT KILL USER nobody", "-ERR No such user 'nobody'\r\n").await;
        // A client that deletes its own user still receives the reply.
        other.send(b"ACL DELUSER al al nobody\r\n").await;
        assert_eq!(other.read_to_end().await, ":1\r\n");
        assert_eq!(al.read_to_end().await, "");
        admin.assert_reply("ACL USERS", "*1\r\n$7\r\ndefault\r\n").await;
        admin.assert_reply("ACL DELUSER al", ":0\r\n").await;
    });
}

#[test]
fn stored_users_survive_restart_and_override_config() {
    run_local(async {
        let env = test_env();
        let flags = ["--user", "file", "on", "nopass", "+ping", "--user", "gone", "on", "nopass"];
        let first = start_node(&env, &flags).await;
        let mut admin = Client::connect(&first.server).await;
        admin.assert_reply("ACL SETUSER al on nopass +ping", "+OK\r\n").await;
        admin.assert_reply("ACL SETUSER file +acl|whoami", "+OK\r\n").await;
        admin.assert_reply("ACL DELUSER gone", ":1\r\n").await;
        first.shut_down().await;

        let second = start_node(&env, &flags).await;
        let mut client = Client::connect(&second.server).await;
        client.assert_reply("ACL USERS", "*3\r\n$2\r\nal\r\n$7\r\ndefault\r\n$4\r\nfile\r\n").await;
        client.assert_reply("AUTH file x", "+OK\r\n").await;
        client.assert_reply("ACL WHOAMI", "$4\r\nfile\r\n").await;
        second.shut_down().await;
    });
}

#[test]
fn aclfile_is_loaded_and_saved() {
    let dir = std::env::temp_dir().join(format!("quoris-users-{}", std::process::id()));
    std::fs::create_dir_all(&dir).expect("the temporary directory is writable");
    let path = dir.join("users.acl");
    std::fs::write(&path, "user al on nopass +ping ~a (+get ~b)\n\n")
        .expect("failed to write the file");
    with_node(&["--aclfile", path.to_str().expect("the path is UTF-8")], async |server| {
        let mut admin = Client::connect(&server).await;
        admin.assert_reply("ACL USERS", "*2\r\n$2\r\nal\r\n$7\r\ndefault\r\n").await;
        admin.assert_reply("ACL SETUSER bo on nopass", "+OK\r\n").await;
        admin.assert_reply("ACL SAVE", "+OK\r\n").await;
        let written = std::fs::read_to_string(&path).expect("the ACL file exists");
        let al = "user al on nopass sanitize-payload ~a resetchannels -@all +ping \
                  (~b resetchannels -@all +get)\n";
        assert!(written.starts_with(al), "{written}");
        assert_eq!(written.lines().count(), 3);

        std::fs::write(&path, "user bo on +nosuch\nuser\n").expect("failed to write the file");
        admin.send(b"ACL LOAD\r\n").await;
        let reply = admin.read_line().await;
        let name = path.display();
        let expected = format!(
            "-ERR {name}:1: Unknown command or category name in ACL. {name}:2 should start with user \
             keyword followed by the username. WARNING: ACL errors detected, no change to the \
             previously active ACL rules was performed"
        );
        assert_eq!(reply, expected);
        std::fs::write(&path, al).expect("failed to write the file");
        admin.assert_reply("ACL LOAD", "+OK\r\n").await;
        admin.assert_reply("ACL USERS", "*2\r\n$2\r\nal\r\n$7\r\ndefault\r\n").await;
    });
    std::fs::remove_dir_all(&dir).expect("the temporary directory is removable");
}

#[test]
fn role_permissions_apply_to_its_users() {
    with_node(&["--role", "reader", "+get", "~a*"], async |server| {
        let (mut admin, mut al) = admin_and_user(&server, "role=reader +eval").await;
        al.assert_reply("GET a", "$-1\r\n").await;
        al.assert_reply("GET b", NO_KEY).await;
        admin.assert_reply("ACL SETROLE reader resetkeys ~b* (+incr ~n)", "+OK\r\n").await;
        al.assert_reply("GET a", NO_KEY).await;
        al.assert_reply("EVAL \"return redis.call('incr','n')\" 0", ":1\r\n").await;
        for (request, reason) in [
            ("SETROLE reader ~a on", "Error in ACL SETROLE modifier 'on': Syntax error"),
            ("SETROLE a,b", "Role names can't contain commas"),
            (
                "SETUSER al role=reader,",
                "Error in ACL SETUSER modifier 'role=reader,': Syntax error",
            ),
            (
                "SETUSER al role=x",
                "Error in ACL SETUSER modifier 'role=x': The specified role does not exist",
            ),
            (
                "DELROLE reader",
                "Role 'reader' is assigned to one or more users. Remove it from them first.",
            ),
        ] {
            admin.assert_reply(&format!("ACL {request}"), &format!("-ERR {reason}\r\n")).await;
        }
        al.assert_reply("GET a", NO_KEY).await;
        al.assert_reply("GET b", "$-1\r\n").await;
        admin.assert_reply("ACL SETUSER al resetroles", "+OK\r\n").await;
        al.assert_reply("GET b", "-NOPERM User al has no permissions to run the 'get' command\r\n")
            .await;
        admin.assert_reply("ACL DELROLE reader other", ":1\r\n").await;
        admin.assert_reply("ACL ROLES", "*0\r\n").await;
    });
}
