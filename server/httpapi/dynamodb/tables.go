package dynamodb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"uuid"

	"starling/client/admin"
	"starling/server/httpapi/internal/problem"
	"starling/store/bucket"
	"starling/store/table"
)

// This file creates and deletes tables. update.go changes them, and describe.go reports them.

// changeTimeout limits a change of a table, including its wait for earlier changes.
const changeTimeout = 20 * time.Second

// changeTable authorizes and applies a change of the record with the given name or ARN. The change
// continues even if the client leaves. Afterwards, c.cluster has the result.
func (c *call) changeTable(name string, change func(bucket.Registry, bucket.Record) (bucket.Record, error)) error {
	g := c.api.gate
	name, c.isWrite = nameIn(name), true
	if err := g.Guard.Check(&c.caller, admin.RightAdmin, "", ""); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(c.r.Context()), changeTimeout)
	defer cancel()

	err := c.api.Catalog.ChangeTable(ctx, name, func(reg bucket.Registry) (bucket.Record, error) {
		return change(reg, reg.Find(name))
	})

	switch c.cluster = g.Cluster.Map(); {
	case err == nil:
		g.Logger.Info("changed table", "table", name, "operation", c.name, "from", c.r.RemoteAddr)
		g.Guard.AuditAction(&c.caller, "table "+name, "")
		return nil
	case errors.Is(err, bucket.ErrNotEmpty):
		err = newError(resourceInUse, "The bucket %s has keys, so it cannot become a table", name)
	case errors.Is(err, bucket.ErrInvalid):
		err = table.Invalidf("%s", strings.TrimPrefix(err.Error(), bucket.ErrInvalid.Error()+": "))
	case errors.Is(err, bucket.ErrNoQuorum), errors.Is(err, bucket.ErrUnconfirmed):
		err = errorOf(problem.KindQuorum.New("The change could not be completed: " + problem.ErrorText(err) + "."))
	}

	g.Guard.AuditAction(&c.caller, "table "+name, c.convert(err).code())
	return err
}

func noSuchTable(name string) error {
	return newError(errNoTable.code(), "Requested resource not found: Table: %s not found", nameIn(name))
}

// redefine applies edit to a copy of a table's definition.
func (c *call) redefine(name string, edit func(*table.Definition) error) error {
	return c.changeTable(name, func(reg bucket.Registry, r bucket.Record) (bucket.Record, error) {
		if !r.Properties.IsTable() {
			return r, noSuchTable(name)
		}

		d, err := table.ParseDefinition(r.Properties.Table)
		if err == nil {
			err = edit(d)
		}
		if err != nil {
			return r, err
		}

		next := r.Properties
		if next.Table, err = d.Encode(); err != nil || next == r.Properties {
			return r, err
		}
		return reg.Declare(r.Name, next, c.api.gate.Self), nil
	})
}

// settings holds the parameters that both CreateTable and UpdateTable have.
type settings struct {
	TableName            *string
	AttributeDefinitions []table.AttributeDefinition
	BillingMode          string
	TableClass           string
	table.Capacity
	DeletionProtectionEnabled *bool

	// Tools send these two to say that they want neither.
	StreamSpecification *struct {
		StreamEnabled  bool
		StreamViewType string
	}
	SSESpecification *struct {
		Enabled                 bool
		SSEType, KMSMasterKeyId string
	}
}

// The values of BillingMode.
const provisioned, onDemand = "PROVISIONED", "PAY_PER_REQUEST"

func (s *settings) check(v *constraints) {
	enum(v, "billingMode", s.BillingMode, provisioned, onDemand)
	enum(v, "tableClass", s.TableClass, "STANDARD", "STANDARD_INFREQUENT_ACCESS")
	checkCapacity(v, "provisionedThroughput", s.Capacity)

	for i, a := range s.AttributeDefinitions {
		enum(v, fmt.Sprintf("attributeDefinitions.%d.member.attributeType", i+1), a.AttributeType, "B", "N", "S")
	}
}

// checkSupported refuses the settings that promise a service of AWS.
func (s *settings) checkSupported() error {
	if s.StreamSpecification != nil && s.StreamSpecification.StreamEnabled {
		return table.Invalidf("Starling does not support streams, which StreamSpecification enables. %s", streamsAdvice)
	}
	if sse := s.SSESpecification; sse != nil && (sse.Enabled || sse.SSEType != "" || sse.KMSMasterKeyId != "") {
		return table.Invalidf(
			"Starling does not support KMS, which SSESpecification enables. Encrypt the nodes' disks.")
	}
	return nil
}

func checkCapacity(v *constraints, path string, c table.Capacity) {
	if p := c.ProvisionedThroughput; p != nil {
		v.within(path+".readCapacityUnits", new(int(p.ReadCapacityUnits)), 1, maxCapacityUnits)
		v.within(path+".writeCapacityUnits", new(int(p.WriteCapacityUnits)), 1, maxCapacityUnits)
	}
}

const maxCapacityUnits = 1_000_000_000_000

func checkKeySchema(v *constraints, path string, key []table.KeyElement, most int) {
	if !v.require(path, key != nil) {
		return
	}

	var shown []string
	for i, e := range key {
		shown = append(shown, fmt.Sprintf("KeySchemaElement(attributeName=%s, keyType=%s)", e.AttributeName, e.KeyType))
		enum(v, fmt.Sprintf("%s.%d.member.keyType", path, i+1), e.KeyType, table.Hash, table.Range)
	}
	v.length(path, quoted("["+strings.Join(shown, ", ")+"]"), len(key), 1, most)
}

func checkIndexes(v *constraints, path string, indexes []table.IndexDefinition, maxKeyElements int) {
	if indexes != nil {
		v.length(path, "'[]'", min(len(indexes), 1), 1, 1)
	}

	for i, ix := range indexes[:min(len(indexes), table.MaxIndexes)] { // The definition rejects more.
		member := fmt.Sprintf("%s.%d.member.", path, i+1)
		v.name(member+"indexName", ix.IndexName, 3)
		checkKeySchema(v, member+"keySchema", ix.KeySchema, maxKeyElements)
		checkCapacity(v, member+"provisionedThroughput", ix.Capacity)
		enum(v, member+"projection.projectionType", ix.Projection.ProjectionType,
			table.ProjectsAll, table.ProjectsListed, table.ProjectsKeys)
	}
}

// checkBilling requires a provisioned throughput exactly if the table's billing mode has one.
func checkBilling(d *table.Definition) error {
	isProvisioned := d.BillingMode == provisioned
	switch {
	case isProvisioned && d.ProvisionedThroughput == nil:
		return table.BadParameterf("ReadCapacityUnits and WriteCapacityUnits must both be specified when " +
			"BillingMode is PROVISIONED")
	case !isProvisioned && d.ProvisionedThroughput != nil:
		return table.BadParameterf("Neither ReadCapacityUnits nor WriteCapacityUnits can be specified when " +
			"BillingMode is PAY_PER_REQUEST")
	}

	for _, ix := range d.GlobalSecondaryIndexes {
		if (ix.ProvisionedThroughput != nil) != isProvisioned {
			return table.BadParameterf("ProvisionedThroughput must be specified for index: %s if and only if "+
				"BillingMode is PROVISIONED", ix.IndexName)
		}
	}
	return nil
}

type createTableRequest struct {
	settings
	KeySchema                                     []table.KeyElement
	LocalSecondaryIndexes, GlobalSecondaryIndexes []table.IndexDefinition
	Tags                                          []tag
}

func (r *createTableRequest) check() error {
	var v constraints
	if r.TableName == nil {
		return table.Invalidf("The parameter 'TableName' is required but was not present in the request")
	}
	if v.name("tableName", nameIn(*r.TableName), 3); len(v) > 0 {
		return v.err()
	}

	if s := r.StreamSpecification; s != nil && !s.StreamEnabled && s.StreamViewType != "" {
		return table.BadParameterf("A StreamSpecification that disables the stream must have no StreamViewType")
	}

	r.settings.check(&v)
	v.require("attributeDefinitions", r.AttributeDefinitions != nil)
	checkKeySchema(&v, "keySchema", r.KeySchema, 2)
	checkIndexes(&v, "localSecondaryIndexes", r.LocalSecondaryIndexes, 2)
	checkIndexes(&v, "globalSecondaryIndexes", r.GlobalSecondaryIndexes, 8)
	return cmp.Or(v.err(), r.checkSupported())
}

// newTableID returns the same ID in all attempts of a call, so that a retry recognizes its table.
func (c *call) newTableID() string { return uuid.UUID(c.attempt(0).ID).String() }

func (c *call) createTable(r *createTableRequest) (any, error) {
	if err := r.check(); err != nil {
		return nil, err
	}

	d := &table.Definition{
		TableID:                   c.newTableID(),
		CreationTimeMS:            c.api.gate.Now().UnixMilli(),
		AttributeDefinitions:      r.AttributeDefinitions,
		KeySchema:                 r.KeySchema,
		LocalSecondaryIndexes:     r.LocalSecondaryIndexes,
		GlobalSecondaryIndexes:    r.GlobalSecondaryIndexes,
		DeletionProtectionEnabled: *cmp.Or(r.DeletionProtectionEnabled, new(false)),
		BillingMode:               cmp.Or(r.BillingMode, provisioned),
		TableClass:                r.TableClass,
		Capacity:                  r.Capacity,
	}
	if err := addTags(d, r.Tags); err != nil {
		return nil, err
	}

	definition, err := d.Encode()
	if err = cmp.Or(err, checkBilling(d)); err != nil {
		return nil, err
	}

	name := nameIn(*r.TableName)
	err = c.changeTable(name, func(reg bucket.Registry, old bucket.Record) (bucket.Record, error) {
		switch s := old.Properties.Schema(); {
		case !old.Declared:
			return reg.Declare(name, bucket.TableProperties(definition), c.api.gate.Self), nil
		case s == nil:
			return old, newError(resourceInUse, "The name %s belongs to a bucket that is not a table", name)
		case s.TableID != d.TableID:
			return old, tableExists(name)
		}
		return old, nil
	})
	if err != nil {
		return nil, err
	}

	// A node that has paused for longer than its turn can lose to a later call.
	t, err := c.findTable(name)
	if err == nil && t.TableID != d.TableID {
		err = tableExists(name)
	}
	if err != nil {
		return nil, err
	}
	return descriptionResponse{c.describe(t)}, nil
}

func tableExists(name string) error { return newError(resourceInUse, "Table already exists: %s", name) }

type descriptionResponse struct{ TableDescription *description }

// A tableRequest has only the name of a table.
type tableRequest struct{ TableName *string }

func (c *call) deleteTable(r *tableRequest) (any, error) {
	if err := checkTableName(r.TableName); err != nil {
		return nil, err
	}

	var deleted *target
	err := c.changeTable(*r.TableName, func(reg bucket.Registry, old bucket.Record) (bucket.Record, error) {
		if deleted = (&target{old.Handle(), old.Properties.Schema()}); deleted.Schema == nil {
			return old, noSuchTable(old.Name)
		}
		return reg.Drop(old.Name, c.api.gate.Self), nil
	})
	if err != nil {
		return nil, err
	}

	d := c.describeDefinition(deleted, nil)
	d.TableStatus, d.GlobalSecondaryIndexes = "DELETING", nil
	return descriptionResponse{d}, nil
}

type listTablesRequest struct {
	ExclusiveStartTableName string
	Limit                   *int
}

const maxListedTables = 100

func (c *call) listTables(r *listTablesRequest) (any, error) {
	var v constraints
	v.within("limit", r.Limit, 1, maxListedTables)

	grants, err := c.api.gate.Guard.Grants(&c.caller)
	if err = cmp.Or(v.err(), err); err != nil {
		return nil, err
	}

	var response struct {
		TableNames             []string
		LastEvaluatedTableName string `json:",omitempty"`
	}
	for record := range slices.Values(c.cluster.Buckets) {
		if !record.Properties.IsTable() || record.Name <= r.ExclusiveStartTableName || !grants.AllowsAny(record.Name) {
			continue
		}

		if n := len(response.TableNames); n == *cmp.Or(r.Limit, new(maxListedTables)) {
			response.LastEvaluatedTableName = response.TableNames[n-1]
			break
		}
		response.TableNames = append(response.TableNames, record.Name)
	}
	return response, nil
}
