package cli

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/pflag"
	"golang.org/x/term"

	"starling/client"
	"starling/client/admin"
)

// Secrets are passed in environment variables and never in flags, because every user of a machine
// can read the arguments of its processes.
const (
	certsEnv    = "STARLING_CERTS_DIR"
	tokenEnv    = "STARLING_TOKEN"
	userEnv     = "STARLING_USER"
	passwordEnv = "STARLING_PASSWORD"
)

// credentialFlags holds the global flags that identify the caller.
type credentialFlags struct{ certsDir, tokenFile, user string }

func (c *credentialFlags) add(flags *pflag.FlagSet) {
	flags.StringVar(&c.certsDir, "certs-dir", "",
		"`directory` with ca.crt and, for certificate authentication, tls.crt and tls.key (default $"+certsEnv+")")
	flags.StringVar(&c.tokenFile, "token-file", "",
		"authenticate with the token in this `file`, which is read again when it changes (default: the token in $"+
			tokenEnv+")")

	flags.StringVar(&c.user, "user", "",
		"user `name` for password authentication; the password comes from $"+
			passwordEnv+" or a prompt (default $"+userEnv+")")
}

// HasCredentials reports whether any certificates or credentials were given.
func (a *App) HasCredentials() bool {
	return a.auth != credentialFlags{} || cmp.Or(a.Env(certsEnv), a.Env(tokenEnv), a.Env(userEnv)) != ""
}

// readCredentials returns client options in which only TLS and the credentials are set. Flags take
// precedence over environment variables.
func (a *App) readCredentials() (o client.Options, err error) {
	o.CertsDir = cmp.Or(a.auth.certsDir, a.Env(certsEnv))
	if o.CertsDir != "" {
		if o.TLS, err = client.LoadTLS(o.CertsDir); err != nil {
			return o, fmt.Errorf("invalid --certs-dir: %w (create the directory with starling cert client)", err)
		}
	}

	switch {
	case a.auth.tokenFile != "" && a.auth.user != "":
		return o, errors.New("--token-file and --user cannot be used together")
	case strings.Contains(a.auth.tokenFile, admin.TokenPrefix) && !FileExists(a.auth.tokenFile):
		return o, errors.New("--token-file expects a file path; to pass the token itself, set $" + tokenEnv)
	case a.auth.tokenFile != "":
		// A pipe can be read only once.
		if info, err := os.Stat(a.auth.tokenFile); err == nil && info.Mode().IsRegular() {
			o.TokenFile = a.auth.tokenFile
		}
		o.Token, err = client.LoadToken(a.auth.tokenFile)
		return o, err
	case a.auth.user == "" && a.Env(tokenEnv) != "":
		o.Token = strings.TrimSpace(a.Env(tokenEnv))
		return o, nil
	}

	o.User = cmp.Or(a.auth.user, a.Env(userEnv))
	o.Password = a.Env(passwordEnv)
	switch {
	case o.User == "" || o.Password != "":
	case IsTerminal(a.In):
		o.Password, err = a.promptSecret("Password for " + o.User)
	default:
		err = errors.New("--user needs a password: set $" + passwordEnv + ", because standard input is not a terminal")
	}

	return o, err
}

// FileExists reports whether path names a file or directory that this user can see.
func FileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// WithCredentials returns o with the command's certificates and credentials added.
func (a *App) WithCredentials(o client.Options) (client.Options, error) {
	if a.credentials == nil {
		loaded, err := a.readCredentials()
		if err != nil {
			return o, AsUsageError(err)
		}
		a.credentials = &loaded
	}

	o.TLS = a.credentials.TLS
	o.Token = a.credentials.Token
	o.User = a.credentials.User
	o.Password = a.credentials.Password
	o.CertsDir = a.credentials.CertsDir
	o.TokenFile = a.credentials.TokenFile

	for _, e := range o.Endpoints {
		if _, err := o.Endpoint(e); err != nil {
			return o, AsUsageError(err)
		}
	}

	return o, nil
}

// NewClient is [client.New] with the command's credentials.
func (a *App) NewClient(o client.Options) (*client.Client, error) {
	o, err := a.WithCredentials(o)
	if err != nil {
		return nil, err
	}
	if o.Attempts == 0 {
		o.Attempts = client.DefaultAttempts // A command must report a wrong endpoint promptly.
	}
	return client.New(o)
}

// promptSecret reads a secret from the terminal without echoing it.
func (a *App) promptSecret(label string) (string, error) {
	// In raw mode, Ctrl-C is read as input instead of raising a signal, so the terminal is always
	// restored.
	fd := int(a.In.(*os.File).Fd())
	before, err := term.MakeRaw(fd)
	if err != nil {
		return "", err
	}
	defer func() { _ = term.Restore(fd, before) }() // fails only if the terminal is gone

	secret, err := term.NewTerminal(struct {
		io.Reader
		io.Writer
	}{a.In, a.Err}, "").ReadPassword(Printable(label) + ": ")
	if err == io.EOF {
		err = errors.New("no password was entered")
	}
	return secret, err
}

// ReadNewPassword prompts for a password twice if standard input is a terminal. Otherwise it reads
// the first line of standard input.
func (a *App) ReadNewPassword() (string, error) {
	if !IsTerminal(a.In) {
		line, err := bufio.NewReader(io.LimitReader(a.In, 1<<10)).ReadString('\n')
		if err == io.EOF {
			err = nil
		}
		return strings.TrimRight(line, "\r\n"), err
	}

	password, err := a.promptSecret("New password")
	if err != nil {
		return "", err
	}

	repeated, err := a.promptSecret("Repeat the password")
	if err == nil && repeated != password {
		err = errors.New("the passwords do not match; nothing was changed")
	}
	return password, err
}
