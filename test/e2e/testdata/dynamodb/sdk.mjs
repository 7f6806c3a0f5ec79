// Uses a table and its index through the AWS SDK for JavaScript. The environment supplies the
// endpoint and the credentials.
import assert from 'node:assert/strict';
import { DynamoDB, waitUntilTableExists } from '@aws-sdk/client-dynamodb';
import { DynamoDBDocument, paginateScan } from '@aws-sdk/lib-dynamodb';

const TableName = 'javascript';
const client = new DynamoDB();
const documents = DynamoDBDocument.from(new DynamoDB());

await client.createTable({
  TableName,
  BillingMode: 'PAY_PER_REQUEST',
  KeySchema: [{ AttributeName: 'id', KeyType: 'HASH' }],
  AttributeDefinitions: ['id', 'team'].map((AttributeName) => ({ AttributeName, AttributeType: 'S' })),
  GlobalSecondaryIndexes: [
    {
      IndexName: 'by_team',
      KeySchema: [{ AttributeName: 'team', KeyType: 'HASH' }],
      Projection: { ProjectionType: 'KEYS_ONLY' },
    },
  ],
});
await waitUntilTableExists({ client, maxWaitTime: 120 }, { TableName });

const ada = { id: 'ada', team: 'red', balance: 10, photo: new Uint8Array([0, 255]), tags: new Set(['a']), note: null };
await documents.put({ TableName, Item: ada });
await documents.put({ TableName, Item: { id: 'bob', balance: 0 } });
assert.deepEqual((await documents.get({ TableName, Key: { id: 'ada' } })).Item, ada);

const add = (id, amount) => ({
  Update: {
    TableName,
    Key: { id },
    UpdateExpression: 'ADD balance :amount',
    ConditionExpression: 'balance >= :needed',
    ExpressionAttributeValues: { ':amount': amount, ':needed': -amount },
  },
});
const pay = () => documents.transactWrite({ TransactItems: [add('ada', -7), add('bob', 7)] });
await pay();
await assert.rejects(pay(), (error) => {
  assert.equal(error.name, 'TransactionCanceledException');
  assert.deepEqual(error.CancellationReasons.map((reason) => reason.Code), ['ConditionalCheckFailed', 'None']);
  return true;
});

const balances = [];
for await (const page of paginateScan({ client: documents, pageSize: 1 }, { TableName })) {
  balances.push(...page.Items.map((item) => `${item.id} ${item.balance}`));
}
assert.deepEqual(balances.toSorted(), ['ada 3', 'bob 7']);

const team = await documents.query({
  TableName,
  IndexName: 'by_team',
  KeyConditionExpression: 'team = :team',
  ExpressionAttributeValues: { ':team': 'red' },
});
assert.deepEqual(team.Items, [{ id: 'ada', team: 'red' }]);

await client.deleteTable({ TableName });
await assert.rejects(client.describeTable({ TableName }), { name: 'ResourceNotFoundException' });
