package httpapi

import (
	"testing"

	"starling/store/version"
)

func TestSealerIsNotReusedForAnotherSecret(t *testing.T) {
	for _, secret := range []string{"a", "a", "b", "a", "b"} {
		token := sealToken([]byte(secret), "b", "k", nil)
		if _, err := version.NewSealer([]byte(secret)).Open("b", "k", token); err != nil {
			t.Errorf("secret %q: %v", secret, err)
		}
	}
}
