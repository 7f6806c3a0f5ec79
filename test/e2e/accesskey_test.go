package e2e

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
)

// A forgingHTTP changes a request after it has been signed.
type forgingHTTP struct {
	*http.Client
	change func(*http.Request)
}

func (f forgingHTTP) Do(r *http.Request) (*http.Response, error) {
	f.change(r)
	return f.Client.Do(r)
}

func TestAccessKeyIsACredentialOfItsUser(t *testing.T) {
	t.Parallel()
	s, addr, _, _ := secureNode(t)
	s.want(0, `starling user grant shop read,write orders/eu-; starling token create shop --access-key >shop.env
		starling token create admin --access-key >admin.env; starling token ls`, "(access key)")

	authority := x509.NewCertPool()
	authority.AppendCertsFromPEM([]byte(s.read("certs/admin/ca.crt")))
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: authority}}}
	defer web.CloseIdleConnections()

	keyIn := func(file string) (id, secret string) {
		words := strings.Fields(strings.ReplaceAll(s.read(file), "=", " "))
		return words[1], words[3]
	}
	orders := func(id, secret string, options ...func(*dynamodb.Options)) ordersTable {
		db := newDynamoDB("https://"+addr, withHTTP(web), withAccessKey(id, secret))
		return ordersTable{dynamodb.New(db.Options(), options...), t, new("orders")}
	}

	id, secret := keyIn("shop.env")
	shop := orders(id, secret)
	wantAWSError(t, shop.create(), "AccessDeniedException", "admin")
	noError(t, orders(keyIn("admin.env")).create())
	noError(t, shop.put("eu-ada", 1))
	shop.want("eu-ada", 1)

	wantAWSError(t, shop.put("us-bob", 1), "AccessDeniedException", "")
	_, err := shop.Scan(t.Context(), &dynamodb.ScanInput{TableName: shop.name})
	wantAWSError(t, err, "AccessDeniedException", "")
	_, err = shop.ExecuteStatement(t.Context(), &dynamodb.ExecuteStatementInput{
		Statement: new(`DELETE FROM orders WHERE "user" = 'eu-ada' AND n = 1`),
	})
	wantAWSError(t, err, "AccessDeniedException", "delete")

	const unrecognized = "UnrecognizedClientException"
	forged := func(change func(*http.Request)) error {
		return orders(id, secret, withHTTP(forgingHTTP{web, change})).put("eu-ada", 2)
	}
	wantAWSError(t, orders(id, "wrong").put("eu-ada", 2), unrecognized, "")
	wantAWSError(t, forged(func(r *http.Request) { r.Header.Del("Authorization") }), unrecognized, "")
	wantAWSError(t, forged(func(r *http.Request) { r.Header.Set("Authorization", "Bearer "+secret) }), unrecognized, "")
	wantAWSError(t, forged(func(r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(strings.NewReader(strings.Replace(string(body), "ada", "eve", 1)))
	}), unrecognized, "")

	s.want(0, "starling token revoke "+id)
	wantAWSError(t, shop.put("eu-ada", 2), unrecognized, "revoked")
	s.want(0, "cat audit", `"CreateTable"`, `"access key"`, "revoked access key "+id,
		"wrong signature for access key "+id)

	_, adminSecret := keyIn("admin.env")
	s.want(1, "starling token ls --json | cat - log audit | grep -F "+adminSecret)
}
