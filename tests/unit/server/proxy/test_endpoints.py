"""The order in which a proxy tries members, and how it skips failed ones."""

from twisted.internet.task import Clock

from kvd.server.proxy.endpoints import Upstreams


def endpoints(clock, shuffle=lambda urls: None):
    return Upstreams(clock=clock, shuffle=shuffle, failure_wait_seconds=5.0)


def test_endpoints_are_initially_empty():
    assert endpoints(Clock()).available() == ()


def test_each_refresh_shuffles_the_endpoints():
    def iteration(urls):
        urls.reverse()

    instance = endpoints(Clock(), shuffle=iteration)
    instance.replace(["http://b:1", "http://a:1", "http://b:1"])
    assert instance.available() == ("http://b:1", "http://a:1")


def test_failed_endpoint_is_skipped_until_the_failure_wait_period_ends():
    clock = Clock()
    instance = endpoints(clock)
    instance.replace(["http://a:1", "http://b:1"])
    instance.mark_failed("http://a:1", "refused")
    assert instance.available() == ("http://b:1",)
    clock.advance(4.9)
    instance.mark_failed("http://a:1", "again, of a request that was under way")
    assert instance.available() == ("http://b:1",)
    clock.advance(0.1)
    assert instance.available() == ("http://a:1", "http://b:1")


def test_refreshing_the_endpoint_list_does_not_make_a_failed_endpoint_available():
    instance = endpoints(Clock())
    instance.replace(["http://a:1", "http://b:1"])
    instance.mark_failed("http://a:1", "refused")
    instance.replace(["http://a:1", "http://b:1"])
    assert instance.available() == ("http://b:1",)


def test_failure_of_an_endpoint_is_forgotten_when_the_endpoint_is_removed():
    instance = endpoints(Clock())
    instance.replace(["http://a:1"])
    instance.mark_failed("http://a:1", "refused")
    instance.replace(["http://b:1"])
    instance.mark_failed("http://a:1", "refused")
    instance.replace(["http://a:1"])
    assert instance.available() == ("http://a:1",)


def test_https_endpoints_are_used_only_if_there_is_no_http_one():
    instance = endpoints(Clock())
    instance.replace(["https://a:1", "http://b:1"])
    assert instance.urls == ("http://b:1",)
    instance.replace(["https://a:1"])
    assert instance.urls == ("https://a:1",)
