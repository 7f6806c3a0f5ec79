package dynamodb

import (
	"cmp"
	"context"
	"time"

	"starling/store/table"
)

// describeTimeout limits the wait for the other members' figures.
const describeTimeout = 2 * time.Second

const active = "ACTIVE"

type description struct {
	TableName, TableArn, TableStatus string
	TableID                          string `json:"TableId"`
	CreationDateTime                 float64
	ItemCount, TableSizeBytes        int64

	AttributeDefinitions   []table.AttributeDefinition
	KeySchema              []table.KeyElement
	LocalSecondaryIndexes  []indexDescription `json:",omitempty"`
	GlobalSecondaryIndexes []indexDescription `json:",omitempty"`

	DeletionProtectionEnabled bool
	BillingModeSummary        *struct{ BillingMode string } `json:",omitempty"`
	TableClassSummary         *struct{ TableClass string }  `json:",omitempty"`
	capacityDescription
}

type indexDescription struct {
	IndexName, IndexArn string
	KeySchema           []table.KeyElement
	Projection          table.Projection
	// An index keeps no count of its items, so ItemCount is always 0.
	ItemCount, IndexSizeBytes int64

	// The remaining fields are set only for a global index.
	IndexStatus string `json:",omitempty"`
	Backfilling bool   `json:",omitzero"`
	capacityDescription
}

type capacityDescription struct {
	ProvisionedThroughput *provisionedDescription   `json:",omitempty"`
	OnDemandThroughput    *table.OnDemandThroughput `json:",omitempty"`
	WarmThroughput        *warmDescription          `json:",omitempty"`
}

type provisionedDescription struct {
	table.ProvisionedThroughput
	NumberOfDecreasesToday int
}

type warmDescription struct {
	table.WarmThroughput
	Status string
}

// describeCapacity has all parts but OnDemandThroughput, because tools wait until they appear.
func describeCapacity(c table.Capacity) capacityDescription {
	return capacityDescription{
		&provisionedDescription{
			ProvisionedThroughput: *cmp.Or(c.ProvisionedThroughput, &table.ProvisionedThroughput{}),
		},
		c.OnDemandThroughput,
		&warmDescription{*cmp.Or(c.WarmThroughput, &table.WarmThroughput{}), active},
	}
}

// arnOf returns the ARN of a table in the region for which the request was signed. Every region and
// account name the same tables.
func (c *call) arnOf(t *target) string {
	region := "us-east-1"
	if s, ok := parseSignature(c.r); ok && table.HasNameCharacters(s.scope[1]) {
		region = s.scope[1]
	}
	return "arn:aws:dynamodb:" + region + ":" + accountID + ":table/" + t.Name
}

// accountID is the same in every cluster, so that a table keeps its ARN through a restore.
const accountID = "123456789012"

// describe asks the members for the sizes and the states of a table and its indexes.
func (c *call) describe(t *target) *description {
	ctx, cancel := context.WithTimeout(c.r.Context(), describeTimeout)
	defer cancel()

	var states map[string]IndexState
	if len(t.Schema.Indexes) > 0 {
		states = c.api.Catalog.IndexStates(ctx, t.Handle)
	}

	d := c.describeDefinition(t, states)
	if c.api.gate.Guard.MayList(&c.caller, t.Name) {
		d.ItemCount, d.TableSizeBytes = c.api.Catalog.MeasureTable(ctx, t.Handle)
	}
	return d
}

func (c *call) describeDefinition(t *target, states map[string]IndexState) *description {
	d := &description{
		TableName:                 t.Name,
		TableArn:                  c.arnOf(t),
		TableStatus:               active,
		TableID:                   t.TableID,
		CreationDateTime:          float64(t.CreationTimeMS) / 1000,
		AttributeDefinitions:      t.AttributeDefinitions,
		KeySchema:                 t.KeySchema,
		DeletionProtectionEnabled: t.DeletionProtectionEnabled,
		capacityDescription:       describeCapacity(t.Capacity),
	}
	if t.BillingMode != provisioned {
		d.BillingModeSummary = &struct{ BillingMode string }{onDemand}
	}
	if t.TableClass != "" {
		d.TableClassSummary = &struct{ TableClass string }{t.TableClass}
	}

	for _, defined := range t.AllIndexes() {
		ix := t.Index(defined.IndexName)
		state := stateOf(states, ix.Key.Fields())
		described := indexDescription{
			IndexName:      ix.Name,
			IndexArn:       d.TableArn + "/index/" + ix.Name,
			KeySchema:      defined.KeySchema,
			Projection:     defined.Projection,
			IndexSizeBytes: state.Bytes,
		}

		if ix.IsLocal {
			d.LocalSecondaryIndexes = append(d.LocalSecondaryIndexes, described)
			continue
		}

		described.IndexStatus, described.capacityDescription = active, describeCapacity(defined.Capacity)
		if !state.IsReady {
			described.IndexStatus, described.Backfilling = "CREATING", true
		}
		d.GlobalSecondaryIndexes = append(d.GlobalSecondaryIndexes, described)
	}
	return d
}

// describedTable is like findTable, with the errors of the operations that describe a table.
func (c *call) describedTable(name *string) (*target, error) {
	if err := checkTableName(name); err != nil {
		return nil, err
	}

	t, err := c.findTable(*name)
	if err == errNoTable {
		err = noSuchTable(*name)
	}
	return t, err
}

func (c *call) describeTable(r *tableRequest) (any, error) {
	t, err := c.describedTable(r.TableName)
	if err != nil {
		return nil, err
	}
	return struct{ Table *description }{c.describe(t)}, nil
}

// A jsonObject is a part of a response that has no struct of its own.
type jsonObject = map[string]any

func (c *call) describeTimeToLive(r *tableRequest) (any, error) {
	t, err := c.describedTable(r.TableName)
	if err != nil {
		return nil, err
	}

	d := jsonObject{"TimeToLiveStatus": disabled}
	if t.TimeToLiveAttribute != "" {
		d = jsonObject{"TimeToLiveStatus": "ENABLED", "AttributeName": t.TimeToLiveAttribute}
	}
	return jsonObject{"TimeToLiveDescription": d}, nil
}

// Tools such as OpenTofu describe the services of AWS that a table could use. None is ever enabled.

const disabled = "DISABLED"

func (c *call) describeContinuousBackups(r *tableRequest) (any, error) {
	_, err := c.describedTable(r.TableName)
	return jsonObject{"ContinuousBackupsDescription": jsonObject{
		"ContinuousBackupsStatus":        disabled,
		"PointInTimeRecoveryDescription": jsonObject{"PointInTimeRecoveryStatus": disabled},
	}}, err
}

type insightsRequest struct {
	TableName *string
	IndexName string
}

func (c *call) describeContributorInsights(r *insightsRequest) (any, error) {
	_, err := c.describedTable(r.TableName)
	return jsonObject{"TableName": r.TableName, "ContributorInsightsStatus": disabled}, err
}

func (c *call) describeKinesisDestination(r *tableRequest) (any, error) {
	_, err := c.describedTable(r.TableName)
	return jsonObject{"TableName": r.TableName, "KinesisDataStreamDestinations": []any{}}, err
}

// describeEndpoints returns the address that the client has used, which may be a balancer's.
func (c *call) describeEndpoints(*struct{}) (any, error) {
	_, err := c.api.gate.Guard.Grants(&c.caller)
	return jsonObject{"Endpoints": []any{jsonObject{"Address": c.r.Host, "CachePeriodInMinutes": 24 * 60}}}, err
}
