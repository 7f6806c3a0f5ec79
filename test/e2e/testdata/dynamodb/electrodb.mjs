// Stores two kinds of entity in one table with ElectroDB, and changes both in a transaction.
import assert from 'node:assert/strict';
import { DynamoDB, waitUntilTableExists } from '@aws-sdk/client-dynamodb';
import { Entity, Service } from 'electrodb';

const table = 'electrodb';
const client = new DynamoDB();
await client.createTable({
  TableName: table,
  BillingMode: 'PAY_PER_REQUEST',
  KeySchema: [
    { AttributeName: 'pk', KeyType: 'HASH' },
    { AttributeName: 'sk', KeyType: 'RANGE' },
  ],
  AttributeDefinitions: ['pk', 'sk'].map((AttributeName) => ({ AttributeName, AttributeType: 'S' })),
});
await waitUntilTableExists({ client, maxWaitTime: 120 }, { TableName: table });

const newEntity = (entity, attributes, sortKey) =>
  new Entity({
    model: { service: 'shop', entity, version: '1' },
    attributes: { sku: { type: 'string' }, ...attributes },
    indexes: {
      bySku: { collection: 'sales', pk: { field: 'pk', composite: ['sku'] }, sk: { field: 'sk', composite: sortKey } },
    },
  });
const product = newEntity(
  'product',
  { stock: { type: 'number' }, buyers: { type: 'set', items: 'string' }, log: { type: 'list', items: { type: 'string' } } },
  [],
);
const order = newEntity('order', { buyer: { type: 'string' } }, ['buyer']);
const shop = new Service({ product, order }, { client, table });

const sku = 'lamp';
const buy = (buyer) =>
  shop.transaction
    .write((entities) => [
      entities.order.create({ sku, buyer }).commit(),
      entities.product
        .patch({ sku })
        .subtract({ stock: 1 })
        .add({ buyers: [buyer] })
        .append({ log: [`sold to ${buyer}`] })
        .where(({ stock }, { gt }) => gt(stock, 0))
        .commit({ response: 'all_old' }),
    ])
    .go();

await product.put([{ sku, stock: 1, log: [] }]).go();
assert.equal((await buy('ada')).canceled, false);

const lamp = { sku, stock: 0, buyers: ['ada'], log: ['sold to ada'] };
const soldOut = await buy('bob');
assert.equal(soldOut.canceled, true);
assert.deepEqual(soldOut.data.map((result) => result.code), ['None', 'ConditionalCheckFailed']);
assert.deepEqual(soldOut.data[1].item, lamp);

const { data } = await shop.collections.sales({ sku }).go();
assert.deepEqual(data, { product: [lamp], order: [{ sku, buyer: 'ada' }] });
