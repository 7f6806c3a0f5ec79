"""Uses a table through boto3's resource interface. The environment supplies the endpoint and the credentials."""

from decimal import Decimal

import boto3
from boto3.dynamodb.conditions import Attr, Key

table = boto3.resource("dynamodb").create_table(
    TableName="boto3",
    BillingMode="PAY_PER_REQUEST",
    KeySchema=[{"AttributeName": "user", "KeyType": "HASH"}, {"AttributeName": "n", "KeyType": "RANGE"}],
    AttributeDefinitions=[{"AttributeName": "user", "AttributeType": "S"}, {"AttributeName": "n", "AttributeType": "N"}],
)
table.wait_until_exists()
client = table.meta.client

key = {"user": "ada", "n": 0}
item = key | {
    "price": Decimal("1234567890123456789012345678901234567.8"),
    "photo": b"\x00\xff",
    "paid": True,
    "note": None,
    "lines": [1, {"sku": "é"}],
    "address": {"city": "London"},
    "tags": {"a", "b"},
    "sizes": {1, 2},
    "hashes": {b"x", b"y"},
}
table.put_item(Item=item, ConditionExpression=Attr("user").not_exists())
assert table.get_item(Key=key)["Item"] == item

try:
    table.put_item(Item=key, ConditionExpression=Attr("user").not_exists())
    raise AssertionError("a conditional put has replaced an item")
except client.exceptions.ConditionalCheckFailedException:
    pass

updated = table.update_item(
    Key=key,
    UpdateExpression="ADD price :tenth DELETE tags :a",
    ExpressionAttributeValues={":tenth": Decimal("0.1"), ":a": {"a"}},
    ReturnValues="UPDATED_NEW",
)["Attributes"]
assert updated == {"price": Decimal("1234567890123456789012345678901234567.9"), "tags": {"b"}}, updated

with table.batch_writer() as batch:
    for n in range(-30, 30):
        batch.put_item({"user": "bob", "n": n, "even": n % 2 == 0})

pages = client.get_paginator("query").paginate(
    TableName=table.name,
    KeyConditionExpression=Key("user").eq("bob") & Key("n").between(-20, 20),
    FilterExpression=Attr("even").eq(True),
    ScanIndexForward=False,
    PaginationConfig={"PageSize": 7},
)
found = [order["n"] for page in pages for order in page["Items"]]
assert found == list(range(20, -21, -2)), found

rows = client.execute_statement(Statement='SELECT address FROM boto3 WHERE "user" = ?', Parameters=["ada"])["Items"]
assert rows == [{"address": {"city": "London"}}], rows

table.delete()
table.wait_until_not_exists()
