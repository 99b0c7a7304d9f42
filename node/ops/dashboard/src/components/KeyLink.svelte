<!-- The name of a key, as a link to it in the key browser. -->
<script lang="ts">
  import { escapeName, preview, type Bytes } from '../lib/bytes'
  import { link } from '../lib/route.svelte'

  const { db, name }: { db: number; name: Bytes } = $props()
</script>

<a class="mono" href={link('keys', { db: db || undefined, key: escapeName(name) })}>{preview(name)}</a>
