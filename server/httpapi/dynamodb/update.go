package dynamodb

import (
	"cmp"
	"slices"

	"starling/store/table"
)

type updateTableRequest struct {
	settings
	GlobalSecondaryIndexUpdates []indexUpdate
}

type indexUpdate struct {
	Create *table.IndexDefinition
	Update *struct {
		IndexName string
		table.Capacity
	}
	Delete *struct{ IndexName string }
}

func (r *updateTableRequest) check() error {
	var v constraints
	r.settings.check(&v)

	numStructural := 0
	for _, u := range r.GlobalSecondaryIndexUpdates {
		const path = "globalSecondaryIndexUpdates"
		actions := []parameter{{"Create", u.Create != nil}, {"Update", u.Update != nil}, {"Delete", u.Delete != nil}}
		switch given := givenNames(actions); {
		case len(given) != 1:
			return table.BadParameterf("Each GlobalSecondaryIndexUpdate must have one of Create, Update and Delete")
		case u.Create != nil:
			checkIndexes(&v, path, []table.IndexDefinition{*u.Create}, 8)
			numStructural++
		case u.Update != nil:
			checkCapacity(&v, path, u.Update.Capacity)
		default:
			numStructural++
		}
	}

	if err := cmp.Or(checkTableName(r.TableName), v.err(), r.checkSupported()); err != nil {
		return err
	}

	hasSetting := r.BillingMode+r.TableClass != "" || r.Capacity != table.Capacity{} ||
		r.DeletionProtectionEnabled != nil || r.StreamSpecification != nil || r.SSESpecification != nil
	switch {
	case !hasSetting && len(r.GlobalSecondaryIndexUpdates) == 0:
		return table.Invalidf("At least one of ProvisionedThroughput, BillingMode, UpdateStreamEnabled, " +
			"GlobalSecondaryIndexUpdates or SSESpecification or ReplicaUpdates is required")
	case numStructural > 1:
		return newError("LimitExceededException",
			"Subscriber limit exceeded: Only 1 online index can be created or deleted simultaneously per table")
	}
	return nil
}

func (c *call) updateTable(r *updateTableRequest) (any, error) {
	if err := r.check(); err != nil {
		return nil, err
	}
	if err := c.redefine(*r.TableName, r.applyTo); err != nil {
		return nil, err
	}

	t, err := c.findTable(*r.TableName)
	if err != nil {
		return nil, err
	}
	return descriptionResponse{c.describe(t)}, nil
}

func (r *updateTableRequest) applyTo(d *table.Definition) error {
	if p := r.ProvisionedThroughput; p != nil && d.ProvisionedThroughput != nil && *p == *d.ProvisionedThroughput &&
		r.BillingMode != onDemand && len(r.GlobalSecondaryIndexUpdates) == 0 {
		return table.Invalidf("The provisioned throughput for the table will not change. " +
			"The requested value equals the current value.")
	}

	if r.BillingMode == onDemand {
		d.ProvisionedThroughput = nil
		for i := range d.GlobalSecondaryIndexes {
			d.GlobalSecondaryIndexes[i].ProvisionedThroughput = nil
		}
	}

	d.BillingMode, d.TableClass = cmp.Or(r.BillingMode, d.BillingMode), cmp.Or(r.TableClass, d.TableClass)
	d.DeletionProtectionEnabled = *cmp.Or(r.DeletionProtectionEnabled, &d.DeletionProtectionEnabled)
	replaceCapacity(&d.Capacity, r.Capacity)

	for _, u := range r.GlobalSecondaryIndexUpdates {
		if err := u.applyTo(d, r.AttributeDefinitions); err != nil {
			return err
		}
	}

	d.AttributeDefinitions = slices.DeleteFunc(d.AttributeDefinitions, func(a table.AttributeDefinition) bool {
		return !d.Uses(a.AttributeName)
	})
	return checkBilling(d)
}

// replaceCapacity sets the parts of c that next has.
func replaceCapacity(c *table.Capacity, next table.Capacity) {
	c.ProvisionedThroughput = cmp.Or(next.ProvisionedThroughput, c.ProvisionedThroughput)
	if old, limits := c.OnDemandThroughput, next.OnDemandThroughput; old != nil && limits != nil {
		old.MaxReadRequestUnits = cmp.Or(limits.MaxReadRequestUnits, old.MaxReadRequestUnits)
		old.MaxWriteRequestUnits = cmp.Or(limits.MaxWriteRequestUnits, old.MaxWriteRequestUnits)
	}
	c.OnDemandThroughput = cmp.Or(c.OnDemandThroughput, next.OnDemandThroughput)
	c.WarmThroughput = cmp.Or(next.WarmThroughput, c.WarmThroughput)
}

func (u *indexUpdate) applyTo(d *table.Definition, attributes []table.AttributeDefinition) error {
	if u.Create != nil {
		return addIndex(d, *u.Create, attributes)
	}

	var name string
	if u.Update != nil {
		name = u.Update.IndexName
	} else {
		name = u.Delete.IndexName
	}

	i := slices.IndexFunc(d.GlobalSecondaryIndexes, func(ix table.IndexDefinition) bool { return ix.IndexName == name })
	switch {
	case i < 0:
		return newError(errNoTable.code(), "Requested resource not found: Index %.255s", name)
	case u.Update != nil:
		replaceCapacity(&d.GlobalSecondaryIndexes[i].Capacity, u.Update.Capacity)
	default:
		d.GlobalSecondaryIndexes = slices.Delete(d.GlobalSecondaryIndexes, i, i+1)
	}
	return nil
}

// addIndex adds a global index, whose key attributes must be among the given ones.
func addIndex(d *table.Definition, ix table.IndexDefinition, attributes []table.AttributeDefinition) error {
	hasSameName := func(other table.IndexDefinition) bool { return other.IndexName == ix.IndexName }
	if slices.ContainsFunc(d.AllIndexes(), hasSameName) {
		return table.BadParameterf("Attempting to create an index which already exists")
	}

	given := table.Definition{AttributeDefinitions: attributes}
	for _, e := range ix.KeySchema {
		switch t, known := given.TypeOf(e.AttributeName), d.TypeOf(e.AttributeName); {
		case t == "":
			return table.BadParameterf(
				"Some index key attributes are not defined in AttributeDefinitions. Keys: [%.255s]",
				e.AttributeName)
		case known == "":
			d.AttributeDefinitions = append(d.AttributeDefinitions,
				table.AttributeDefinition{AttributeName: e.AttributeName, AttributeType: t})
		case known != t:
			return table.BadParameterf("Attributes cannot be redefined. The attribute %s has the type %s",
				e.AttributeName, known)
		}
	}

	d.GlobalSecondaryIndexes = append(d.GlobalSecondaryIndexes, ix)
	return nil
}

type timeToLive struct {
	Enabled       *bool
	AttributeName string
}

type updateTimeToLiveRequest struct {
	TableName               *string
	TimeToLiveSpecification *timeToLive
}

func (c *call) updateTimeToLive(r *updateTimeToLiveRequest) (any, error) {
	var v constraints
	ttl := r.TimeToLiveSpecification
	if v.require("timeToLiveSpecification", ttl != nil) {
		v.require("timeToLiveSpecification.enabled", ttl.Enabled != nil)
		v.length("timeToLiveSpecification.attributeName", quoted(ttl.AttributeName), len(ttl.AttributeName), 1,
			table.MaxNameBytes)
	}
	if err := cmp.Or(checkTableName(r.TableName), v.err()); err != nil {
		return nil, err
	}

	err := c.redefine(*r.TableName, func(d *table.Definition) error {
		switch current := d.TimeToLiveAttribute; {
		case current != "" && current != ttl.AttributeName:
			return table.Invalidf(
				"TimeToLive is active on a different AttributeName: current AttributeName is %s", current)
		case current != "" && *ttl.Enabled:
			return table.Invalidf("TimeToLive is already enabled")
		case current == "" && !*ttl.Enabled:
			return table.Invalidf("TimeToLive is already disabled")
		case *ttl.Enabled:
			d.TimeToLiveAttribute = ttl.AttributeName
		default:
			d.TimeToLiveAttribute = ""
		}
		return nil
	})
	return struct{ TimeToLiveSpecification *timeToLive }{ttl}, err
}
