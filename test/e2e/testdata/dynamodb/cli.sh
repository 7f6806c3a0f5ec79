#!/usr/bin/env bash
# Uses a table through the AWS CLI. The environment supplies the endpoint and the credentials.
set -euo pipefail

# want TEXT ARGUMENT... runs "aws dynamodb", and compares its output with TEXT.
want() {
  local text=$1 output
  shift
  output=$(aws dynamodb "$@" --output text)
  [ "$output" = "$text" ] || { echo "aws dynamodb $*: got \"$output\", want \"$text\"" >&2 && exit 1; }
}

want cli create-table --table-name cli --billing-mode PAY_PER_REQUEST --query TableDescription.TableName \
  --attribute-definitions AttributeName=id,AttributeType=S --key-schema AttributeName=id,KeyType=HASH
aws dynamodb wait table-exists --table-name cli

want '' put-item --table-name cli --item '{"id": {"S": "ada"}, "visits": {"N": "1"}}'
want 3 update-item --table-name cli --key '{"id": {"S": "ada"}}' --update-expression 'ADD visits :two' \
  --expression-attribute-values '{":two": {"N": "2"}}' --return-values ALL_NEW --query Attributes.visits.N
want '' execute-statement --statement "INSERT INTO cli VALUE {'id': 'bob', 'visits': 5}" --query 'Items[]'
want 5 get-item --table-name cli --key '{"id": {"S": "bob"}}' --query Item.visits.N

# With JSON as its output, the CLI joins the pages before it evaluates the query.
[ "$(aws dynamodb scan --table-name cli --page-size 1 --query 'length(Items)' --output json)" = 2 ]

want cli delete-table --table-name cli --query TableDescription.TableName
if error=$(aws dynamodb describe-table --table-name cli 2>&1) || [[ $error != *ResourceNotFoundException* ]]; then
  echo "describing a deleted table: $error" >&2
  exit 1
fi
