"""The lineage of an archive's claims, which decides whose uploads a restore uses."""

from kvd.features.backup.archive.claims import (
    DIRECTORY,
    NO_CLAIM,
    ArchiveClaim,
    is_disowned,
    lineage,
    next_claim_id,
    read_claims,
)

FIRST = ArchiveClaim("0001.00000001.a", NO_CLAIM, 0xC1D, 10)
SECOND = ArchiveClaim("0001.00000002.b", FIRST.id, 0xC1D, 20)


def test_claims_are_read_as_they_were_stored_and_newest_first(store):
    for claim in (FIRST, SECOND):
        store.put(DIRECTORY, claim.name, b"")
    assert read_claims(store) == [SECOND, FIRST]


def test_only_a_claim_that_the_lineage_skips_is_disowned():
    third = ArchiveClaim("0001.00000003.c", FIRST.id, 0xC1D, 30)
    fourth = ArchiveClaim("0001.00000004.d", third.id, 0xC1D, 40)
    claims = [fourth, third, SECOND, FIRST]
    assert list(lineage(claims)) == [fourth, third, FIRST]
    assert [claim for claim in claims if is_disowned(claim.id, claims)] == [SECOND]


def test_disowned_claim_cannot_disown_a_claim_of_the_lineage():
    rival = ArchiveClaim("0001.00000003.c", FIRST.id, 0xC1D, 30)
    fourth = ArchiveClaim("0001.00000004.d", SECOND.id, 0xC1D, 40)
    claims = [fourth, rival, SECOND, FIRST]
    assert [claim for claim in claims if is_disowned(claim.id, claims)] == [rival]


def test_next_claim_sorts_after_every_known_claim():
    known = [FIRST.id, "0001.00000007.f", SECOND.id]
    assert next_claim_id(1, known, nonce=0) > max(known)


def test_handover_disowns_no_claim_of_the_earlier_generation():
    handover = ArchiveClaim("0002.00000003.c", FIRST.id, 0xC2D, 30)
    assert not is_disowned(SECOND.id, [handover, SECOND, FIRST])
