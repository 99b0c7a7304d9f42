<!-- An error of the server. For a denied command, it adds the ACL rule that would allow it. -->
<script lang="ts">
  const { text }: { text: string } = $props()

  const deniedCommand = $derived(/NOPERM User \S+ has no permissions to run the '([^']+)' command/.exec(text)?.[1])
</script>

{#if text}
  <p class="error" role="alert">
    {text}{#if deniedCommand}. This needs the ACL rule <code>+{deniedCommand}</code>.{/if}
  </p>
{/if}

<style>
  p { overflow-wrap: anywhere; }
</style>
