#!/bin/sh
# A new node is not started, because it needs its settings first. One that runs is drained and
# restarted. This fails unless it comes back ready, so that a rollout stops at the first bad node.
set -e
config=/etc/starling/starling.yaml

case $1 in abort-*) exit 0 ;; esac

# The package does not own these, so removing it leaves them.
for dir in /var/lib/starling /var/log/starling; do
  [ -d $dir ] || install -d -m 0700 -o starling -g starling $dir
done

[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload
# A node that keeps crashing is neither active nor inactive, and must not pass for a new one.
if [ "$(systemctl show --value -p ActiveState starling.service)" = inactive ]; then
  echo "To start this node, edit $config and run: systemctl enable --now starling"
  exit 0
fi
if [ -x /usr/sbin/policy-rc.d ] && ! /usr/sbin/policy-rc.d starling restart; then
  echo "policy-rc.d forbids a restart: the node runs the old release until you restart it."
  exit 0
fi

# As the node's user, and without the STARLING_ variables of whoever installs.
starling() { runuser -u starling -- env -i /usr/bin/starling "$@" --config $config; }
if ! starling config check >/dev/null; then
  echo "This release refuses $config, so the old one keeps running." >&2
  echo "It cannot start again until you correct that file or reinstall the old package." >&2
  exit 1
fi
echo "Draining and restarting the node."
systemctl restart starling.service
starling probe --wait 2m
