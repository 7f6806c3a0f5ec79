package trace

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-logr/logr"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
)

const serviceName = "starling"

// SetSDKLogger sends the SDK's own messages, such as those about a malformed header variable, to
// log instead of standard error. It affects the whole process.
func SetSDKLogger(log *slog.Logger) {
	log = log.With("library", "opentelemetry")
	otel.SetLogger(logr.FromSlogHandler(log.Handler()))
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) {
		log.Warn("trace: the SDK reported an error; check the OTEL_ environment variables", "err", err)
	}))
}

// environment combines a tracer's options with the OTEL_ environment variables. The SDK itself
// reads the variables for headers and the resource. The others are read here, because the SDK does
// not implement them, does not report invalid values, does not expose the result, or ignores them
// when it is given an HTTP client.
type environment struct{ opts Options }

func (e environment) get(name string) string {
	if !e.opts.UseEnvironment {
		return ""
	}
	return strings.TrimSpace(os.Getenv(name))
}

// warnInvalid logs that a variable is ignored. It omits the value, which may contain a secret.
func (e environment) warnInvalid(name, allowed string) {
	e.opts.Logger.Warn("trace: ignoring an invalid environment variable", "variable", name, "allowed", allowed)
}

// otlpName returns the name of an exporter variable. It prefers the variant for traces, if it is
// set.
func (e environment) otlpName(suffix string) string {
	if name := "OTEL_EXPORTER_OTLP_TRACES_" + suffix; e.get(name) != "" {
		return name
	}
	return "OTEL_EXPORTER_OTLP_" + suffix
}

// choice returns the value of a variable in lower case, or "" if the value is not allowed.
func (e environment) choice(name string, allowed ...string) string {
	value := strings.ToLower(e.get(name))
	if value != "" && !slices.Contains(allowed, value) {
		e.warnInvalid(name, strings.Join(allowed, ", "))
		return ""
	}
	return value
}

func (e environment) integer(name string, fallback, limit int, unit string) int {
	text := e.get(name)
	if text == "" {
		return fallback
	}

	n, err := strconv.Atoi(text)
	if err != nil || n < 1 || n > limit {
		e.warnInvalid(name, fmt.Sprintf("1 to %d %s", limit, unit))
		return fallback
	}
	return n
}

func (e environment) count(name string, fallback int) int {
	return e.integer(name, fallback, 1<<16, "spans")
}

func (e environment) duration(name string, fallback time.Duration) time.Duration {
	ms := e.integer(name, int(fallback.Milliseconds()), int(time.Hour.Milliseconds()), "milliseconds")
	return time.Duration(ms) * time.Millisecond
}

// endpoint returns the URL that spans are posted to, or "" if spans are not exported.
func (e environment) endpoint() string {
	if e.choice("OTEL_SDK_DISABLED", "true", "false") == "true" ||
		e.choice("OTEL_TRACES_EXPORTER", "otlp", "none") == "none" {
		return ""
	}

	name := e.otlpName("ENDPOINT")
	if e.opts.Endpoint != "" || e.get(name) == "" {
		return e.opts.Endpoint
	}

	// The exporter would silently drop credentials and a query string.
	u, err := url.Parse(e.get(name))
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" ||
		u.User != nil || u.RawQuery != "" {
		e.warnInvalid(name, "an http or https URL without credentials or a query string")
		return ""
	}
	if name == "OTEL_EXPORTER_OTLP_ENDPOINT" { // This variable is the base URL for all signals.
		u = u.JoinPath("v1/traces")
	}

	return u.String()
}

func (e environment) encoding() otlptracehttp.Encoding {
	if e.choice(e.otlpName("PROTOCOL"), "http/protobuf", "http/json") == "http/json" {
		return otlptracehttp.EncodingJSON
	}
	return otlptracehttp.EncodingProtobuf
}

func (e environment) compression() otlptracehttp.Compression {
	if e.choice(e.otlpName("COMPRESSION"), "none", "gzip") == "gzip" {
		return otlptracehttp.GzipCompression
	}
	return otlptracehttp.NoCompression
}

// transport returns a transport that uses the certificates named in the environment.
func (e environment) transport() http.RoundTripper {
	if e.opts.Transport != nil {
		return e.opts.Transport
	}

	config := &tls.Config{}
	if name := e.otlpName("CERTIFICATE"); e.get(name) != "" {
		pool := x509.NewCertPool()
		if text, err := os.ReadFile(e.get(name)); err == nil && pool.AppendCertsFromPEM(text) {
			config.RootCAs = pool
		} else {
			e.warnInvalid(name, "a readable PEM file with certificates")
		}
	}

	if name, key := e.otlpName("CLIENT_CERTIFICATE"), e.otlpName("CLIENT_KEY"); e.get(name) != "" {
		if pair, err := tls.LoadX509KeyPair(e.get(name), e.get(key)); err == nil {
			config.Certificates = []tls.Certificate{pair}
		} else {
			e.warnInvalid(name, "a readable PEM file with the certificate for the key in "+key)
		}
	}

	return &http.Transport{
		Proxy:               http.ProxyFromEnvironment,
		TLSClientConfig:     config,
		TLSHandshakeTimeout: 10 * time.Second,
		IdleConnTimeout:     90 * time.Second,
	}
}

func (e environment) sampler() sdktrace.Sampler {
	var name string
	if !e.opts.RatioIsExplicit {
		name = e.choice("OTEL_TRACES_SAMPLER", "always_on", "always_off", "traceidratio",
			"parentbased_always_on", "parentbased_always_off", "parentbased_traceidratio")
	}

	var sampler sdktrace.Sampler
	name, isParentBased := strings.CutPrefix(name, "parentbased_")
	switch name {
	case "always_on":
		sampler = sdktrace.AlwaysSample()
	case "always_off":
		sampler = sdktrace.NeverSample()
	case "traceidratio":
		sampler = sdktrace.TraceIDRatioBased(e.samplerRatio())
	default:
		return sdktrace.ParentBased(sdktrace.TraceIDRatioBased(e.opts.Ratio))
	}

	if isParentBased {
		return sdktrace.ParentBased(sampler)
	}
	return sampler
}

// samplerRatio returns the argument of the sampler, whose standard default is 1. An invalid
// argument selects [Options.Ratio] instead, so that a typing error does not trace every request.
func (e environment) samplerRatio() float64 {
	const name = "OTEL_TRACES_SAMPLER_ARG"
	ratio, err := strconv.ParseFloat(cmp.Or(e.get(name), "1"), 64)
	if err == nil && ratio >= 0 && ratio <= 1 {
		return ratio
	}

	e.warnInvalid(name, "0 to 1")
	return e.opts.Ratio
}

// resource describes this node. Attributes from the environment replace the defaults.
func (e environment) resource() *resource.Resource {
	attrs := []attribute.KeyValue{
		attribute.String("service.name", serviceName),
		attribute.String("service.instance.id", e.opts.Node),
		attribute.String("service.version", e.opts.Version),
	}

	if e.opts.UseEnvironment {
		attrs = append(attrs, resource.Environment().Attributes()...)
	}
	return resource.NewSchemaless(attrs...)
}
