"""The choice among the models of a union."""

from dataclasses import dataclass, make_dataclass
from typing import Annotated, Literal, TypedDict

import attrs
import pydantic
import pytest

from kvd.client.recipes.settings_document import Unusable
from kvd.client.recipes.typed_settings import Builder


class Db(pydantic.BaseModel):
    host: str
    port: int = 5432


class S3(pydantic.BaseModel):
    bucket: str = pydantic.Field("data", alias="bucketName")


@dataclass
class DataclassDb:
    host: str
    port: int = 5432


@dataclass
class DataclassS3:
    bucket: str = "data"


@attrs.frozen
class AttrsDb:
    host: str
    port: int = 5432


@attrs.frozen
class AttrsS3:
    bucket: str = "data"


class DictS3(TypedDict, total=False):
    bucket: str


class OpenS3(S3, extra="allow"):
    pass


class RenamingS3(S3):
    @pydantic.model_validator(mode="before")
    @classmethod
    def rename(cls, stored):
        return {"bucket": stored["host"]}


def in_model(kind):
    return pydantic.create_model("App", store=kind, spare=(Db | None, None))


def in_dataclass(kind):
    return make_dataclass("App", [("store", kind)])


def build_store(app, **texts):
    return Builder(app)({f"store/{name}": it for name, it in texts.items()}).store


def reasons(app, texts):
    with pytest.raises(Unusable) as raised:
        Builder(app)(texts)
    return raised.value.reasons


@pytest.mark.parametrize(
    "app",
    [
        in_model(Db | S3),
        in_model(S3 | Db | None),
        in_model(DataclassDb | DataclassS3),
        in_model(Annotated[S3 | Db, pydantic.Field(union_mode="left_to_right")]),
        in_model(Annotated[Db, pydantic.Tag("a")] | Annotated[S3, pydantic.Tag("b")]),
        in_dataclass(Db | DictS3),
        in_dataclass(DataclassDb | DataclassS3),
        in_dataclass(AttrsDb | AttrsS3),
    ],
)
def test_invalid_model_is_not_replaced_by_the_defaults_of_another(app):
    invalid = {"store/host": "a", "store/port": "many"}
    assert [*reasons(app, invalid)] == ["store/port"]
    assert reasons(app, {"store/port": "1"}) == {"store/host": "Field required"}
    assert build_store(app, host="a", port="1").port == 1


def test_invalid_model_is_rejected_in_lists_and_dictionaries():
    app = in_model(dict[str, list[Db | S3]])
    assert [*reasons(app, {"store/a": '[{"port": 1}]'})] == ["store/a"]


@pytest.mark.parametrize("name", ["bucket", "bucketName"])
def test_union_takes_a_model_that_uses_one_stored_name(name):
    store = build_store(in_model(Db | S3), port="many", **{name: "a"})
    assert store == S3(bucketName="a")


def test_union_takes_the_defaults_if_no_model_declares_a_stored_name():
    app = in_model(Db | S3)
    assert build_store(app, new="1") == S3()
    assert Builder(app)({"store": "{}"}).store == S3()


def test_union_takes_a_model_that_can_use_undeclared_names():
    assert build_store(in_model(Db | OpenS3), port="many").port == "many"
    assert build_store(in_model(Db | RenamingS3), host="a", port="many").bucket == "a"


def test_union_sees_what_an_earlier_validator_made_of_the_keys():
    migrate = pydantic.BeforeValidator(lambda it: {"bucket": it["host"]})
    store = build_store(in_model(Annotated[Db | S3, migrate]), host="a")
    assert store == S3(bucketName="a")


def test_keys_of_the_model_that_an_override_left_are_ignored():
    class Memory(pydantic.BaseModel):
        kind: Literal["memory"] = "memory"

    class Remote(Db):
        kind: Literal["remote"] = "remote"

    assert build_store(in_model(Remote | Memory), kind="memory", host="a") == Memory()


def test_model_of_the_application_keeps_the_rules_of_pydantic():
    app = in_model(Db | S3)
    Builder(app)
    app.model_rebuild(force=True)
    assert app(store={"port": 1}).store == S3()
