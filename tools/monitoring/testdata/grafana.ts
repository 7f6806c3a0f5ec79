// Grafana publishes its schema as TypeScript. make check NAME=dashboards turns these parts into JSON Schema.
import type { Dashboard } from './node_modules/@grafana/schema/dist/types/raw/dashboard/x/types.gen';
import type * as stat from './node_modules/@grafana/schema/dist/types/raw/composable/stat/panelcfg/x/types.gen';
import type * as table from './node_modules/@grafana/schema/dist/types/raw/composable/table/panelcfg/x/types.gen';
import type * as timeseries from './node_modules/@grafana/schema/dist/types/raw/composable/timeseries/panelcfg/x/types.gen';

// Grafana fills in the options that a panel leaves out.
export interface Schemas {
  dashboard?: Dashboard;
  stat?: { options: Partial<stat.Options>; custom: Record<string, never> };
  table?: { options: Partial<table.Options>; custom: Partial<table.FieldConfig> };
  timeseries?: { options: Partial<timeseries.Options>; custom: Partial<timeseries.FieldConfig> };
}
