// Human-readable formatting of numbers, times and lists.

const integerFormat = new Intl.NumberFormat('en-US', { maximumFractionDigits: 0 });

// formatNumber formats a count with separators, or returns an en dash if it is unknown.
export function formatNumber(n) {
  return Number.isFinite(n) ? integerFormat.format(n) : '–';
}

const compactFormat = new Intl.NumberFormat('en-US', { notation: 'compact', maximumSignificantDigits: 3 });

// formatCompact formats a number with three significant digits: 0.25, 118, 12.4K.
export function formatCompact(n) {
  return Number.isFinite(n) ? compactFormat.format(n) : '–';
}

export function formatCount(n, singular, plural) {
  return `${formatNumber(n)} ${n === 1 ? singular : plural}`;
}

export function formatPercent(part, total) {
  if (!(total > 0)) return '–';
  const p = (100 * part) / total;
  if (part < total && p >= 99.5) return `${Math.min(99.9, p).toFixed(1)} %`; // never round a partial share up to 100
  return `${p > 0 && p < 10 ? p.toFixed(1) : p.toFixed(0)} %`;
}

export function formatBytes(n) {
  if (!Number.isFinite(n)) return '–';
  const units = ['bytes', 'KiB', 'MiB', 'GiB', 'TiB'];
  let unit = 0;
  while (n >= 1024 && unit < units.length - 1) {
    n /= 1024;
    unit++;
  }
  if (unit === 0) return formatCount(n, 'byte', 'bytes');
  return `${n < 10 ? n.toFixed(1) : n.toFixed(0)} ${units[unit]}`;
}

// formatDuration formats a number of seconds as a rounded duration.
export function formatDuration(seconds) {
  if (!Number.isFinite(seconds)) return '–';
  if (seconds < 1) return 'under 1 s';
  if (seconds < 100) return `${Math.round(seconds)} s`;
  const minutes = Math.round(seconds / 60);
  if (minutes < 100) return `${minutes} min`;
  const hours = seconds / 3600;
  if (hours < 48) return `${Math.round(hours)} h`;
  return `${Math.round(hours / 24)} days`;
}

// formatRecentSpan formats a time span that covers the last `seconds` seconds.
export function formatRecentSpan(seconds) {
  return seconds < 1.5 ? 'the last second' : `the last ${formatDuration(Math.ceil(seconds))}`;
}

export function formatMilliseconds(ms) {
  if (!(ms > 0)) return '–';
  return ms < 10 ? `${ms.toFixed(1)} ms` : `${Math.round(ms)} ms`;
}

// formatList joins up to maxNames names and counts the rest.
export function formatList(names, maxNames = 4) {
  if (names.length <= 1) return names.join('');
  if (names.length <= maxNames) return `${names.slice(0, -1).join(', ')} and ${names.at(-1)}`;
  return `${names.slice(0, maxNames - 1).join(', ')} and ${names.length - maxNames + 1} more`;
}

// formatTime formats a timestamp in the local time zone, omitting the date if it is today.
export function formatTime(iso) {
  const t = new Date(iso);
  if (Number.isNaN(t.getTime())) return String(iso ?? '–');
  const padTwoDigits = (n) => String(n).padStart(2, '0');
  const isToday = t.toDateString() === new Date().toDateString();
  const day = isToday ? 'today' : `${t.getFullYear()}-${padTwoDigits(t.getMonth() + 1)}-${padTwoDigits(t.getDate())}`;
  return `${day} ${padTwoDigits(t.getHours())}:${padTwoDigits(t.getMinutes())}:${padTwoDigits(t.getSeconds())}`;
}

// formatShortTime is like formatTime, but omits the word "today".
export function formatShortTime(moment) {
  return formatTime(moment).replace('today ', '');
}

export function truncate(text, maxLength) {
  const characters = [...text];
  return characters.length <= maxLength ? text : `${characters.slice(0, maxLength - 1).join('')}…`;
}

// compareByName puts n2 before n10.
export function compareByName(a, b) {
  return a.name.localeCompare(b.name, 'en', { numeric: true });
}
