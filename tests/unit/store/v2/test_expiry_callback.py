"""The callback for expired nodes, which the audit log uses."""


def test_expired_nodes_trigger_the_expiry_callback(subject):
    observed = []
    for name in ("/a", "/b"):
        subject.set(name, "1", expiration_ns=subject.now + 1)
        subject.sync(subject.now + 2)
        subject.v2.on_expired(observed.append)
    assert [(event.node.key, event.etcd_index) for event in observed] == [("/b", 4)]
