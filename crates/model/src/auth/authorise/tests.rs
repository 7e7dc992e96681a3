use super::*;
use crate::auth::AclEntry;

fn caller(roles: &[&str]) -> Caller {
    Caller { name: "ann".into(), roles: roles.iter().map(|role| Arc::from(*role)).collect() }
}

fn policy(required: bool, strict: bool) -> AuthPolicy {
    AuthPolicy { required, strict, ..AuthPolicy::default() }
}

/// `deploy` may start, `oncall` may do both, and `dba` may stop.
fn acl() -> Acl {
    let entry = |role: &str, admin, start, stop| AclEntry { role: role.into(), admin, start, stop };
    Acl(vec![
        entry("deploy", false, true, false),
        entry("oncall", true, false, false),
        entry("dba", false, false, true),
    ])
}

fn outcome(
    policy: &AuthPolicy,
    roles: &[&str],
    operation: Operation,
    acl: Option<&Acl>,
) -> Result<(), DeniedBecause> {
    authorise(policy, &caller(roles), operation, acl).map_err(|denied| denied.because)
}

#[test]
fn the_acl_of_a_spec_decides_on_its_requests() {
    use DeniedBecause::{NoRoleMatches, NoSpec, NotGranted, Strict};
    let with = acl();
    let without = Acl::default();
    let cases: [(&[&str], _, bool, _, _); 12] = [
        (&["deploy"], Some(&with), false, Ok(()), Err(NotGranted)),
        (&["oncall"], Some(&with), false, Ok(()), Ok(())),
        (&["dba"], Some(&with), false, Err(NotGranted), Ok(())),
        (&["dba", "deploy"], Some(&with), false, Ok(()), Ok(())),
        (&["Deploy"], Some(&with), false, Err(NoRoleMatches), Err(NoRoleMatches)),
        (&["operator"], Some(&with), false, Err(NoRoleMatches), Err(NoRoleMatches)),
        (&["admin"], Some(&with), true, Ok(()), Ok(())),
        (&["deploy"], Some(&without), false, Ok(()), Ok(())),
        (&["deploy"], Some(&without), true, Err(Strict), Err(Strict)),
        (&["admin"], Some(&without), true, Ok(()), Ok(())),
        (&["oncall"], None, false, Err(NoSpec), Err(NoSpec)),
        (&["admin"], None, false, Ok(()), Ok(())),
    ];
    for (roles, acl, strict, start, stop) in cases {
        let policy = policy(true, strict);
        assert_eq!(outcome(&policy, roles, Operation::Start, acl), start, "{roles:?} starts");
        assert_eq!(outcome(&policy, roles, Operation::Stop, acl), stop, "{roles:?} stops");
    }
}

#[test]
fn without_authentication_only_an_acl_refuses() {
    use DeniedBecause::{NoRoleMatches, Strict};
    let open = policy(false, false);
    let strict = policy(false, true);
    let nobody = Caller::default();
    let decide = |policy, operation, acl: Option<Acl>| {
        authorise(policy, &nobody, operation, acl.as_ref()).map_err(|denied| denied.because)
    };
    for operation in Operation::ALL {
        assert_eq!(decide(&open, operation, Some(Acl::default())), Ok(()), "{operation}");
        assert_eq!(decide(&open, operation, None), Ok(()), "{operation}");
    }
    for operation in [Operation::Start, Operation::Stop] {
        assert_eq!(decide(&open, operation, Some(acl())), Err(NoRoleMatches));
        assert_eq!(decide(&strict, operation, Some(Acl::default())), Err(Strict));
    }
}

#[test]
fn a_caller_without_credentials_may_do_nothing_when_authentication_is_required() {
    for operation in Operation::ALL {
        let denied = authorise(&policy(true, false), &Caller::default(), operation, Some(&Acl::default()));
        assert_eq!(denied.map_err(|denied| denied.because), Err(DeniedBecause::Anonymous), "{operation}");
    }
}

/// Every role with a meaning, against every operation: `x` is allowed. The spec of the request has no ACL.
#[test]
fn roles_grant_the_operations_in_the_table() {
    let columns = Operation::ALL;
    let table = [
        // requests:read, start, stop, read, metrics, endpoints, variables, lrps, exec, secrets, cluster, specs,
        // ingress, admin
        ("admin", "x x x x x x x x x x x x x x"),
        ("operator", "x x x x x x x x x x x . . ."),
        ("reader", "x x x x x x . . . . . . . ."),
        ("read", "x x x x . x . . . . . . . ."),
        ("metrics", "x x x . x . . . . . . . . ."),
        ("endpoints", "x x x . . x . . . . . . . ."),
        ("variables:write", "x x x . . . x . . . . . . ."),
        ("lrps:write", "x x x . . . . x . . . . . ."),
        ("lrps:exec", "x x x . . . . . x . . . . ."),
        ("secrets:write", "x x x . . . . . . x . . . ."),
        ("cluster:write", "x x x . . . . . . . x . . ."),
        ("specs:write", "x x x . . . . . . . . x . ."),
        ("ingress:keys", "x x x . . . . . . . . . x ."),
        // Roles without a meaning outside specs. Two of them have the name of an operation that no role
        // grants.
        ("requests:start", "x x x . . . . . . . . . . ."),
        ("auth:admin", "x x x . . . . . . . . . . ."),
        ("dba", "x x x . . . . . . . . . . ."),
    ];
    for (role, row) in table {
        let marks: Vec<&str> = row.split(' ').collect();
        assert_eq!(marks.len(), columns.len(), "{role}");
        for (operation, mark) in columns.into_iter().zip(marks) {
            let may = outcome(&policy(true, false), &[role], operation, Some(&Acl::default())).is_ok();
            assert_eq!(may, mark == "x", "{role} {operation}");
        }
    }
}

#[test]
fn a_denial_names_the_remedy() {
    let denied = |roles: &[&str], operation| {
        authorise(&policy(true, false), &caller(roles), operation, None).unwrap_err().to_string()
    };
    assert_eq!(
        denied(&["reader"], Operation::WriteLrps),
        "caller \"ann\" may not do this (lrps:write): it takes an admin role or one of operator, lrps:write"
    );
    assert_eq!(
        denied(&["operator"], Operation::Administer),
        "caller \"ann\" may not do this (auth:admin): it takes an admin role"
    );
}

#[test]
fn confined_monitoring_has_only_what_an_acl_grants_it() {
    use DeniedBecause::Confined;
    let confining = AuthPolicy { confine_monitoring: true, ..policy(true, false) };
    let cases: [(&AuthPolicy, &[&str], _); 5] = [
        (&confining, &["metrics"], Err(Confined)),
        (&confining, &["endpoints", "metrics"], Err(Confined)),
        (&confining, &["deploy", "metrics"], Ok(())),
        (&policy(true, false), &["metrics"], Ok(())),
        (&AuthPolicy { required: false, ..confining.clone() }, &["metrics"], Ok(())),
    ];
    for (policy, roles, expected) in cases {
        for operation in [Operation::ReadRequests, Operation::Start, Operation::Stop] {
            assert_eq!(outcome(policy, roles, operation, Some(&Acl::default())), expected, "{roles:?}");
        }
        assert_eq!(outcome(policy, roles, Operation::Metrics, None), Ok(()));
    }
    let named = Acl(vec![AclEntry { role: "metrics".into(), admin: false, start: true, stop: false }]);
    assert_eq!(outcome(&confining, &["metrics"], Operation::Start, Some(&named)), Ok(()));
}
